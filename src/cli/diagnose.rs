//! The extra output of `status --why`: why there is no leader, why this node is not the leader, and
//! each voter's last response.

use core::fmt::{self, Write as _};
use ringrift_client::api::ElectionStatusResponse;

use super::history;
use crate::terminal::text::{seconds, wrap};
use crate::terminal::{Painter, table, with_header};

const MAX_ELECTIONS: usize = 10;

pub(super) fn render(
    out: &mut String,
    election: &ElectionStatusResponse,
    now: &str,
    painter: Painter,
) -> fmt::Result {
    out.push('\n');
    let reasons = &election.why;
    let not_leading = match (&reasons.not_leading, &reasons.no_leader) {
        (Some(answer), Some(no_leader)) if answer.contains(no_leader) => None,
        (answer, _) => answer.as_ref(),
    };
    for (question, answer) in [
        ("Why is there no leader?", reasons.no_leader.as_ref()),
        ("Why is this node not the leader?", not_leading),
        ("Why does no other voter take over?", reasons.no_preemption.as_ref()),
    ] {
        // Skip an explanation that the problem list or an earlier answer has already given.
        if let Some(answer) = answer
            && !contains_sentence(out, answer)
        {
            writeln!(out, "{question}\n  {}", wrap(answer, 2))?;
        }
    }

    let mut rows = Vec::new();
    for voter in &election.priority {
        if let Some(response) = &voter.said {
            let received = format!("{} ago", seconds(response.seconds_ago));
            rows.push([voter.node_id.clone(), received, response.text.clone()]);
        }
    }
    if !rows.is_empty() {
        let header = ["VOTER", "RECEIVED", "LAST RESPONSE"];
        out.push('\n');
        table(out, &with_header(header, rows), painter, |_, _| None)?;
    }

    if election.last_elections.is_empty() {
        return Ok(());
    }
    out.push('\n');
    history::render(out, election, now, MAX_ELECTIONS, painter)
}

/// Returns whether `text` contains `sentence`, ignoring line breaks and the sentence's first
/// letter, which may be capitalized.
fn contains_sentence(text: &str, sentence: &str) -> bool {
    let rest: String = collapse_whitespace(sentence).chars().skip(1).collect();
    !rest.is_empty() && collapse_whitespace(text).contains(rest.trim_end_matches('.'))
}

fn collapse_whitespace(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_client::api::{ByName, ElectionRecord, RankedVoter, Reasons, VoterWord};

    #[test]
    fn omits_repeated_reasons_and_empty_tables() {
        let why = "no quorum: 1 of 3 voters can vote, and 2 are needed";
        let answer = || Some(why.to_owned());
        let not_leading = Some(format!("there is no leader: {why}"));
        let why = Reasons { no_leader: answer(), not_leading, no_preemption: None };
        let election = ElectionStatusResponse { why, ..ElectionStatusResponse::default() };
        let mut text = String::new();
        render(&mut text, &election, "", Painter::default()).unwrap();
        assert_eq!(text.matches("no quorum").count(), 1, "{text}");
        assert!(!text.contains("VOTER") && !text.contains("LEADER"), "{text}");
        let mut text = String::from(
            "critical  No quorum: 1 of 3 voters can\n          vote, and 2 are needed.\n",
        );
        render(&mut text, &election, "", Painter::default()).unwrap();
        assert!(!text.contains("Why"), "{text}");
    }

    #[test]
    fn prints_reasons_responses_and_elections() {
        let voter = |id: &str, said: Option<(&str, f64)>| RankedVoter {
            node_id: id.to_owned(),
            said: said.map(|(text, seconds_ago)| VoterWord {
                text: text.to_owned(),
                seconds_ago,
                ..VoterWord::default()
            }),
            ..RankedVoter::default()
        };
        let record = |term, winner: Option<&str>, why: &str, duration_seconds, votes: &[&str]| {
            let votes =
                votes.iter().zip('a'..).map(|(vote, id)| (id.to_string(), vote.to_string()));
            ElectionRecord {
                term,
                why: why.to_owned(),
                winner: winner.map(ToOwned::to_owned),
                started_at: "2026-01-02T03:04:05.6Z".to_owned(),
                duration_seconds,
                votes: votes.collect::<ByName<_>>(),
                ..ElectionRecord::default()
            }
        };
        let election = ElectionStatusResponse {
            why: Reasons { not_leading: Some("a leads".to_owned()), ..Reasons::default() },
            priority: vec![voter("a", Some(("leads", 0.25))), voter("b", None)],
            last_elections: vec![
                record(8, Some("a"), "the leader handed over", 0.004, &["granted", "silent"]),
                record(7, None, "there was no leader", 1.0, &[]),
            ],
            ..ElectionStatusResponse::default()
        };
        let mut text = String::new();
        render(&mut text, &election, "2026-01-02T09:00:00Z", Painter::default()).unwrap();
        assert_eq!(
            text,
            "\nWhy is this node not the leader?\n  a leads\n\n\
             VOTER  RECEIVED    LAST RESPONSE\n\
             a      0.25 s ago  leads\n\n\
             LEADER  SINCE (UTC)  TENURE  TERM  VOTES   ELECTION\n\
             a       03:04:05     -       8     1 of 2  4.0 ms\n    \
             elected because the leader handed over\n\
             none    03:04:05     -       7     -       1.0 s\n    \
             election held because there was no leader\n"
        );
    }
}
