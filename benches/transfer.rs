//! Downtime during a leadership transfer. See `processes/transfer.rs`.

mod processes;

fn main() {
    processes::main("transfer");
}
