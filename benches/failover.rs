//! Failover time after a fault. See `processes/failover.rs`.

mod processes;

fn main() {
    processes::main("failover");
}
