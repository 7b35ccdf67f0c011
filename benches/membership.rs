//! Failure detection, with real processes (`processes/membership.rs`) and in two simulations
//! (`scale/`). Set `BENCH_ONLY` to `processes`, `scale` or `mass-loss` to run only one.

mod processes;
mod scale;

fn main() {
    let only = std::env::var("BENCH_ONLY").unwrap_or_default();
    let is_selected = |name| only.is_empty() || only == name;
    if is_selected("processes") {
        processes::main("membership");
    }
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    if is_selected("scale") {
        scale::run();
    }
    if is_selected("mass-loss") {
        scale::mass_loss::run();
    }
}
