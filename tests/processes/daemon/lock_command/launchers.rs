//! Commands that only ask another service to run their program.

use support::daemon::lock_command::Machine;
use support::documents::text;

/// The private `/run` of a test shows no systemd, so an accepted installation fails for that reason.
const ACCEPTED: &str = "--install requires systemd";

#[test]
fn docker_is_refused_only_by_install_and_podman_never() {
    let machine = Machine::new();
    let install = "chmod +x docker; $P lock web --install -- ./docker run web";

    machine.write("docker", "#!/bin/sh\necho Docker version 27.0.1\n");
    let (status, _, log) = machine.run(install);
    let log = log.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(status == 75 && log.contains("the recipe \"Docker\""), "{status} {log}");
    assert!(text("docs/recipes.md").contains("\n## Docker\n"));
    for command in ["lock", "once"] {
        assert_eq!(machine.run(&format!("$P {command} web -- ./docker run web")).0, 0);
    }

    machine.write("docker", "#!/bin/sh\necho podman version 4.3.1\n");
    assert!(machine.run(install).2.contains(ACCEPTED));

    machine.write("podman", "#!/bin/sh\n");
    assert!(machine.run(&format!("ln -sf podman docker; {install}")).2.contains(ACCEPTED));
}
