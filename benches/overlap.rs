//! Time with two active writers under each lock tool. See `processes/overlap.rs`.

mod processes;

fn main() {
    processes::main("overlap");
}
