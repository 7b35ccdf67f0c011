//! Behavior under network and CPU load. See `processes/load.rs`.

mod processes;

fn main() {
    processes::main("load");
}
