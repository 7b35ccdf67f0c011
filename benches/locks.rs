//! Lock latency and fault tolerance. See `processes/locks.rs`.

mod processes;

fn main() {
    processes::main("locks");
}
