//! Records when each run of the coordinator was alive, to detect two at once.
//!
//! Every run logs its start and the current time 20 times a second. All machines share one clock.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;

use support::systemd::machine::Machine;

/// `RUN_LOG` in coordinator.py.
const LOG: &str = "/mnt/shared/runs";

#[derive(Default)]
pub struct Runs {
    /// The open log of each machine, which outlasts its reboot or its loss.
    logs: Vec<(&'static str, File)>,
    /// When each run was last alive, by its start and its machine. Times are in nanoseconds.
    last_alive: BTreeMap<(u64, &'static str), u64>,
    /// The overlaps that have been reported, by the start of the later run.
    reported: Vec<u64>,
}

impl Runs {
    pub fn record_on(&mut self, machine: &Machine) {
        machine.run(&format!("install -m 666 /dev/null {LOG}"));
        let log = File::open(format!("/proc/{}/root{LOG}", machine.init_pid())).unwrap();
        self.logs.push((machine.name, log));
    }

    /// Describes the overlaps since the previous call. A coordinator must have run meanwhile.
    pub fn take_overlaps(&mut self) -> Vec<String> {
        assert!(self.read_logs() > 0, "no coordinator has logged its run");

        let mut overlaps = Vec::new();
        for &(start, name) in self.last_alive.keys() {
            for ((_, earlier_name), &end) in self.last_alive.range(..(start, name)) {
                if end > start && !self.reported.contains(&start) {
                    self.reported.push(start);
                    overlaps.push(format!(
                        "a coordinator started on {name} while one ran on {earlier_name}"
                    ));
                }
            }
        }
        overlaps
    }

    /// Returns the number of new lines.
    fn read_logs(&mut self) -> usize {
        let mut count = 0;
        for (name, log) in &mut self.logs {
            let mut text = String::new();
            log.read_to_string(&mut text).unwrap();
            for line in text.lines() {
                let (start, now) = line.split_once(' ').expect(line);
                self.last_alive.insert((start.parse().unwrap(), name), now.parse().unwrap());
                count += 1;
            }
        }
        count
    }
}
