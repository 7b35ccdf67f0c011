//! Time to the first leader after a start. See `processes/coldstart.rs`.

mod processes;

fn main() {
    processes::main("coldstart");
}
