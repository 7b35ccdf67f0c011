//! Advice about the configuration that several messages share.

pub(super) const ADD_KEY: &str = "copy one key from `ringrift-p2p keygen` to /etc/ringrift/keys on \
    every machine, and add `gossip: {key_file: /etc/ringrift/keys}` to the configuration";

pub(super) const ENCRYPTION_GUIDE: &str = "\"Encrypt a running cluster\" in docs/networks.md";

pub(super) const CHANGE_GUIDE: &str = "\"Change a setting\" in docs/operations.md";
