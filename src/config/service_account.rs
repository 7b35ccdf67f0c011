//! The account that runs the service.

/// The service's user account, which the package and `setup` create.
pub const SERVICE_USER: &str = "ringrift-p2p";

/// The service's state directory, which systemd gives to whichever account runs the service.
pub const STATE_DIRECTORY: &str = "/var/lib/ringrift-p2p";
