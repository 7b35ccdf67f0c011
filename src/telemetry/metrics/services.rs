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
    samples_by_label(named(services).map(|(lock, service)| (lock, is_healthy(service))))
}

fn is_healthy(service: &ServiceInfo) -> bool {
    let Some(health) = &service.health else { return false };
    health == Health::Passing.as_str() || health == Health::Unchecked.as_str()
}

pub(super) fn can_fail_over(services: &[ServiceInfo]) -> Vec<Sample> {
    samples_by_label(named(services).map(|(lock, service)| (lock, service.successor.is_some())))
}

pub(super) fn holders(services: &[ServiceInfo]) -> Vec<Sample> {
    let mut samples = Vec::new();
    for (lock, service) in named(services) {
        if let Some(holder) = &service.holder
            && let Ok(holder) = holder.parse::<NodeId>()
        {
            samples.push(Sample::new(&[lock.as_str(), holder.as_str()], true));
        }
    }
    samples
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
