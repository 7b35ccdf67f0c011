//! The `ringrift-address` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    ringrift_p2p_address::main(std::env::args_os().skip(1))
}
