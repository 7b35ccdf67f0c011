//! Interrupted work under lasting faults, by release. See `processes/interruptions.rs`.

mod processes;
mod report;

fn main() {
    processes::main("interruptions");
}
