//! Validates and saves the options in `member.json`.

use super::super::exit::Failure;
use super::super::labels;
use super::args::SetupArgs;
use super::layout::Layout;
use super::steps::{DesiredFile, Manifest, Step};
use crate::config::Env;
use crate::config::member_options::MemberOptions;

/// Returns the saved options with the command line applied to them.
pub(super) fn resolve(args: &SetupArgs, layout: &Layout) -> Result<MemberOptions, Failure> {
    let saved = MemberOptions::load(Some(&layout.config))?;
    let labels = labels::given(&args.label, &Env::from_process())?.unwrap_or(saved.labels);
    Ok(MemberOptions { labels })
}

/// Returns the step that saves `options`, or `None` if they are unchanged.
pub(super) fn step(
    options: &MemberOptions,
    layout: &Layout,
    manifest: &Manifest,
) -> Result<Option<Step>, Failure> {
    if *options == MemberOptions::load(Some(&layout.config))? {
        return Ok(None);
    }
    let file = DesiredFile::new(&MemberOptions::path(&layout.config), options.to_json(), 0o644);
    DesiredFile { overwrite: true, ..file }.step(manifest)
}
