//! How `lock` and `once` treat their command.

mod cloud;
mod scripts;
mod superseding;
