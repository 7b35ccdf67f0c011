//! The reader of the service's environment file and the model of the unit, against the real systemd.
//! The part `debian-13` repeats these tests with a newer one.

use ringrift_client::environment_file::EnvironmentFile;
use ringrift_proto::rng::Rng;
use std::collections::BTreeMap;

use super::booted::{SETUP, binaries};
use support::bridge::bridged_hosts;
use support::systemd::machine::Machine;

const FILE: &str = "/etc/default/ringrift-p2p";
const TOKEN: &str = "RINGRIFT_CLUSTER_AUTH_TOKEN";
const SECRET: &str = "3f9c1b7e5a2d48c6b0e7f1a9";

/// Files that hit each rule of the grammar.
const SAMPLES: [&[u8]; 16] = [
    b" TA = x y \t\r\nTB=\nTA\n=x\n",
    b"TA=a\\\\b\\ \nTB='a\\b'\nTC=\"a\\b\\\"\\$\\`\\\nc\"",
    b"TA='a' \"b\"c'd' # e\nTB=$TA ~ `x`",
    b"TA=a\\\nb\nTB=a \\\n\nTC=\\\r\nTD=1\\",
    b"TA=1\nTB='open\nTC=2\n",
    b"TA=\"open\\",
    b" # TA=1\n;TB=2\nTC=3;TD=4",
    b"# continued \\\nTA=1\n# not \\\\\nTB=2",
    b"export TA=1\nexport TB='x\nTC=2'\nTD=3",
    b"\xef\xbb\xbfTA=1\n\xc2\xa0TB=2\nTC\xe2\x80\x8b=3\nTD=\xc3\xbc",
    b"# Z\xfcrich\nZ\xfcrich\nTA=1",
    b"TA=1\nTB=Z\xfcrich",
    b"TA=1\nT\xfc=1",
    b"TA=1\nTB=\xef\xbf\xbe",
    b"TA=1\n# \0",
    b"TA=1\rTB=2\rT-C=3\nTD=\x01\x7f",
];

/// Returns a file of random pieces of the grammar.
fn random_file(rng: &mut Rng) -> Vec<u8> {
    const PIECES: [&str; 14] =
        ["\nTA=", "\nTB=", "TC", "=", "x", " ", "\t", "\n", "\r", "\\", "'", "\"", "#", "$"];
    (0..24).flat_map(|_| PIECES[usize::try_from(rng.below(14)).unwrap()].bytes()).collect()
}

/// Returns the command that writes `bytes` to `path`.
fn write_command(path: &str, bytes: &[u8]) -> String {
    let escaped: String = bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect();
    format!("printf '{escaped}' >{path}\n")
}

fn with_machine(test: impl FnOnce(&Machine)) {
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(1));
    test(&Machine::boot("a", &nets[0], binaries.path()));
}

#[test(part = "systemd")]
fn environment_file_reader_agrees_with_systemd() {
    let mut rng = Rng::new(1);
    let mut files = Vec::from(SAMPLES.map(<[u8]>::to_vec));
    files.extend((0..100).map(|_| random_file(&mut rng)));

    with_machine(|machine| {
        let version = machine.run("systemctl --version | awk 'NR == 1 { print $2 }'");
        let mut script = "cat >/run/systemd/system/show@.service <<'END'
            [Service]
            Type=oneshot
            EnvironmentFile=-/run/sample-%i
            ExecStart=/usr/bin/env -0
            StandardOutput=file:/run/received-%i\nEND\n"
            .to_owned();
        for (index, file) in files.iter().enumerate() {
            script += &write_command(&format!("/run/sample-{index}"), file);
        }
        let last = files.len() - 1;
        script += &format!(
            "systemctl daemon-reload; systemctl start show@{{0..{last}}}
             for n in {{0..{last}}}; do jq -cRs 'split(\"\\u0000\")' /run/received-$n; done"
        );
        let output = machine.run(&script);
        assert_eq!(output.lines().count(), files.len(), "{output}");

        for (file, received) in files.iter().zip(output.lines()) {
            let received: Vec<String> = serde_json::from_str(received).unwrap();
            let received = received.iter().filter_map(|variable| variable.split_once('='));
            let received: BTreeMap<_, _> = received.filter(|(name, _)| is_sampled(name)).collect();

            let parsed = EnvironmentFile::parse_as(version.parse().unwrap(), file);
            let accepted = parsed.accepted().filter(|assignment| is_sampled(&assignment.name));
            let expected: BTreeMap<_, _> =
                accepted.map(|assignment| (&*assignment.name, &*assignment.value)).collect();
            assert_eq!(received, expected, "{}", file.escape_ascii());
        }
    });
}

/// Returns whether a variable can come from a sample, rather than from systemd itself.
fn is_sampled(name: &str) -> bool {
    name.chars().all(|c| "TABCDx".contains(c))
}

#[test(part = "systemd")]
fn environment_file_fails_the_check_exactly_if_the_token_is_lost() {
    with_machine(|a| {
        a.run(&format!("{SETUP} --new-cluster"));
        let mut lost_count = 0;
        for (index, before) in [
            &b"# Z\xfcrich\n"[..],
            b"URL='x\n",
            b"SHARE=dir\\\n",
            b"# dir\\\n",
            b"SITE=Z\xfcrich\n",
            b"\0\n",
            b"\n\xc2\xa0",
            b"\nexport ",
            b"\nSITE=1",
            b"\n# The last line",
        ]
        .into_iter()
        .enumerate()
        {
            let secret = format!("{SECRET}{index}");
            let file = [before, format!("{TOKEN}={secret}\n").as_bytes()].concat();
            a.run(&write_command(FILE, &file));
            a.run("systemctl restart ringrift-p2p; journalctl --sync");
            let status = a.run("curl -so /dev/null -w %{http_code} -X POST localhost:8770/locks/x");
            let is_logged = a.run("journalctl --all").contains(&secret);

            let (is_valid, report) = a.try_run("ringrift-p2p check");
            let context = format!("{}: {report}", before.escape_ascii());
            assert_eq!(is_valid, status == "401", "{context}");
            assert_eq!(report.contains(&format!("{TOKEN} in line 2")), !is_valid, "{context}");
            assert_eq!(report.contains("journal"), is_logged, "{context}");
            assert!(!report.contains(SECRET), "{context}");
            lost_count += usize::from(!is_valid);
        }
        assert!(lost_count >= 8);
        assert!(a.run(SETUP).contains("systemd ignores"), "an upgrade only warns");
    });
}

#[test(part = "systemd")]
fn environment_file_and_drop_ins_give_check_the_name_of_the_service() {
    with_machine(|a| {
        a.run(&format!(
            "printf 'voters: [a]\\nmembership.open: true' >mine.yaml; {SETUP} --config mine.yaml
             mkdir /etc/systemd/system/ringrift-p2p.service.d
             echo RINGRIFT_NODE_ID=second >/etc/default/second"
        ));
        for (file, setting, expected) in [
            (&b"RINGRIFT_NODE_ID=\nRINGRIFT_LOG=info"[..], "", "a"),
            (b"  # RINGRIFT_NODE_ID=old\nexport RINGRIFT_NODE_ID=other", "", "a"),
            (
                b"# Z\xfcrich\nRINGRIFT_NODE_ID='fi'rst",
                "Environment=RINGRIFT_NODE_ID=unit",
                "first",
            ),
            (b"RINGRIFT_NODE_ID=first", "EnvironmentFile=/etc/default/second", "second"),
            (b"RINGRIFT_NODE_ID=first", "UnsetEnvironment=RINGRIFT_NODE_ID", "a"),
            (b"RINGRIFT_NODE_ID=first\nRINGRIFT_OPTIONS=--node \\\n'flag'", "", "flag"),
        ] {
            a.run(&write_command(FILE, file));
            a.run(&format!(
                "printf '[Service]\\n{setting}' >/etc/systemd/system/ringrift-p2p.service.d/own.conf
                 systemctl daemon-reload; systemctl restart ringrift-p2p"
            ));
            assert_eq!(a.run("curl -s localhost:8770/health | jq -r .node_id"), expected);
            let report = a.run("ringrift-p2p check");
            assert!(report.contains(&format!("this node {expected} ")), "{report}");
        }
    });
}
