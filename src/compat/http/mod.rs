//! Routes and JSON fields for clients of earlier releases and of the Python orchestrator.

pub mod orchestrator;
