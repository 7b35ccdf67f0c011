//! Reports problems with Tailscale on this machine.

use ringrift_proto::node::format_list;

use super::{Kind, Problems};

impl Problems<'_> {
    pub(super) fn check_tailscale(&mut self) {
        let health = self.context.info.tailscale.load();
        if let Some(outage) = health.outage {
            let (text, fix) = outage.explain();
            self.add(Kind::TailscaleDown, text.to_owned(), fix.to_owned());
        }

        if let Some(expiry) = health.expires_soon(self.context.wall) {
            let text = format!(
                "This machine's Tailscale key expires at {}, which will disconnect it",
                humantime::format_rfc3339_seconds(expiry)
            );
            let fix =
                "Disable key expiry in Tailscale's admin console, for every machine of the cluster";
            self.add(Kind::TailscaleKeyExpiring, text, fix.to_owned());
        }

        if !health.relayed.is_empty() {
            let text = format!(
                "Tailscale reaches {} only through a relay, which works but adds latency",
                format_list(&health.relayed)
            );
            self.add(Kind::TailscaleRelayed, text, "For details: `tailscale netcheck`".to_owned());
        }
    }
}
