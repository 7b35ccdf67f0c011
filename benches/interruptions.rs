//! Interrupted work under lasting faults, by release. See `processes/interruptions.rs`.

mod processes;

fn main() {
    processes::main("interruptions");
}
