//! Resource usage of an idle cluster. See `processes/idle.rs`.

mod processes;

fn main() {
    processes::main("idle");
}
