//! What clients see when a virtual IP fails over. See `processes/services.rs`.

mod processes;

fn main() {
    processes::main("services");
}
