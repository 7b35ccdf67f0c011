//! The `ringrift-p2p` binary, which is the address helper when it is invoked as `ringrift-address`.

use std::env::args_os;
use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let program = args_os().next().unwrap_or_default();
    if Path::new(&program).ends_with(ringrift_p2p_address::PROGRAM) {
        return ringrift_p2p_address::main(args_os().skip(1));
    }
    ringrift_p2p::main(args_os()).into()
}
