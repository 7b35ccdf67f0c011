//! Takeover time against the tolerance of outages. See `processes/takeover.rs`.

mod processes;
mod report;

fn main() {
    processes::main("takeover");
}
