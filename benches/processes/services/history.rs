//! A history of short outages, after which a failover should take no longer than before.

use core::time::Duration;
use ringrift_proto::rng::Rng;
use rustix::process::Signal;
use std::thread::sleep;

use super::Tool;
use super::pair::{Pair, SERVERS, SERVICES, WITNESS, address};
use support::lab::ALL;
use support::wait_for;

const SHORTEST: Duration = Duration::from_secs(2);
const LONGEST: Duration = Duration::from_secs(8);

/// The time from the end of an outage to the next fault. A rebooted voter abstains for 11 s.
const AFTER_OUTAGE: Duration = Duration::from_secs(5);
const AFTER_BOOT: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug)]
enum Outage {
    CablePull,
    Pause,
    Reboot,
}

/// Subjects each machine to two outages, and then puts each address on its preferred server.
pub fn suffer_outages(pair: &mut Pair, rng: &mut Rng) {
    let mut outages = [Outage::CablePull, Outage::Pause, Outage::Reboot].repeat(2);
    let mut machines = [SERVERS[0], SERVERS[1], WITNESS].repeat(2);
    rng.shuffle(&mut outages);
    rng.shuffle(&mut machines);
    for (outage, machine) in outages.into_iter().zip(machines) {
        let length = SHORTEST + rng.duration_below(LONGEST - SHORTEST);
        match outage {
            Outage::CablePull => {
                pair.set_cables(machine, false);
                sleep(length);
                pair.set_cables(machine, true);
                sleep(AFTER_OUTAGE);
            }
            Outage::Pause => {
                pair.signal_all(machine, Signal::STOP);
                sleep(length);
                pair.signal_all(machine, Signal::CONT);
                sleep(AFTER_OUTAGE);
            }
            Outage::Reboot => {
                pair.power_off(machine);
                sleep(length);
                pair.power_on(machine);
                sleep(AFTER_BOOT);
            }
        }
    }
    // A preference would bring the addresses back only after a minute, by which time a short lease
    // memory would be empty.
    for server in SERVERS {
        wait_for("the address to be moved back", || {
            let mut command = pair.lab.command(server, &pair.lab.program);
            command.args(["locks", "move", SERVICES[server], ALL[server]]);
            let is_back = pair.addresses.holders(address(Tool::Ringrift, server)) == [server];
            (is_back || command.output().ok()?.status.success()).then_some(())
        });
    }
    Tool::ALL.into_iter().for_each(|tool| pair.wait_for_preferred(tool));
}
