//! `docs/recipes.md`: its commands and its files from `examples/`, with the real programs on
//! several machines.

mod administration;
mod automation;
mod booted_guides;
mod booted_install;
mod booted_jobs;
mod booted_keepalived;
mod booted_leftovers;
mod booted_mounts;
mod booted_schedules;
mod booted_services;
mod booted_stops;
mod celery;
mod coordinator;
mod cron;
mod notification;
mod ray;
mod redis;
mod redis_check;
mod redis_machines;
mod redis_offsets;
mod redis_reboots;
mod redis_voters;
mod rollout;
mod site;
mod upgrading;
