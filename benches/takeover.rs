//! Takeover time against the tolerance of outages. See `processes/takeover.rs`.

mod processes;

fn main() {
    processes::main("takeover");
}
