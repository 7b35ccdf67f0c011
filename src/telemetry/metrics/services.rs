//! Service metrics.
//!
//! Except on the leader, the services come from another node. Only values that parse as names or
//! addresses become labels.

use core::net::IpAddr;
use ringrift_client::api::ServiceInfo;
use ringrift_wire::{Health, LockName, NodeId};

use super::instruments::{Sample, samples_by_label};

fn named(services: &[ServiceInfo]) -> impl Iterator<Item = (LockName, &ServiceInfo)> {
    services.iter().filter_map(|service| Some((service.lock.parse().ok()?, service)))
}

pub(super) fn healthy(services: &[ServiceInfo]) -> Vec<Sample> {
    let healthy = [Health::Passing, Health::Unchecked].map(|health| Some(health.as_str()));
    let is_healthy = |service: &ServiceInfo| healthy.contains(&service.health.as_deref());
    samples_by_label(named(services).map(|(lock, service)| (lock, is_healthy(service))))
}

pub(super) fn can_fail_over(services: &[ServiceInfo]) -> Vec<Sample> {
    samples_by_label(named(services).map(|(lock, service)| (lock, service.successor.is_some())))
}

pub(super) fn holders(services: &[ServiceInfo]) -> Vec<Sample> {
    let sample = |(lock, service): (LockName, &ServiceInfo)| {
        let holder: NodeId = service.holder.as_ref()?.parse().ok()?;
        Some(Sample::new(&[lock.as_str(), holder.as_str()], true))
    };
    named(services).filter_map(sample).collect()
}

pub(super) fn addresses(services: &[ServiceInfo]) -> Vec<Sample> {
    let mut samples = Vec::new();
    for (lock, service) in named(services) {
        for address in service.addresses.iter().filter_map(|text| text.parse::<IpAddr>().ok()) {
            samples.push(Sample::new(&[lock.as_str(), &address.to_string()], true));
        }
    }
    samples
}
