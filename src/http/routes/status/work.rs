//! The `work` object in `/status`, which describes leader work.

use ringrift_client::api::{CommandExit, WorkInfo};

use crate::http::context::{RequestContext, seconds};
use crate::telemetry::work::{Phase, WorkStatus};

/// Builds the object, or returns `None` if no leader work is configured.
pub(super) fn info(work: &WorkStatus, context: &RequestContext<'_>) -> Option<WorkInfo> {
    if !work.configured {
        return None;
    }

    let state = match work.phase(context.view.now) {
        Phase::Idle => "idle",
        Phase::Restarting => "restarting",
        Phase::Preparing | Phase::Recovering | Phase::Unhealthy | Phase::Serving => "running",
        Phase::Stopping => "ending",
    };

    Some(WorkInfo {
        state: state.to_owned(),
        command: work.command.clone(),
        restarts: work.exits.restarts,
        last_exit: work.exits.last.map(|exit| CommandExit {
            code: exit.code,
            seconds_ago: context.seconds_since(exit.at),
            ran_seconds: seconds(exit.run_time),
        }),
        term: work.term,
        last_failure: work.failure.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixtures::{context_at, info as node_info};
    use crate::telemetry::fixtures::{self, NOW};
    use core::time::Duration;

    #[test]
    fn reports_state_only_if_configured() {
        let (status, node) = (fixtures::leader(), node_info());
        let shown = |work: &WorkStatus| info(work, &context_at(&status, &node, NOW));
        assert_eq!(shown(&WorkStatus::default()), None);
        let mut work = WorkStatus { configured: true, term: Some(7), ..WorkStatus::default() };
        work.exits.record(NOW, 3, Duration::from_secs(1), Duration::from_secs(1));
        assert_eq!(shown(&work).unwrap().state, "restarting");
        work.is_stopping = true;
        let ending = shown(&work).unwrap();
        assert_eq!((ending.state.as_str(), ending.term), ("ending", Some(7)));
    }
}
