//! Validates and saves the options in `member.json`.

use super::layout::Layout;
use super::options::SetupOptions;
use super::steps::{DesiredFile, Manifest, Step};
use crate::config::Env;
use crate::config::local::LocalNode;
use crate::config::member_options::MemberOptions;
use crate::exit::Failure;
use crate::startup::labels;
use crate::startup::role::WITNESS_CONFLICT;

/// Returns the saved options with the command line applied to them.
pub(super) fn resolve(options: &SetupOptions, layout: &Layout) -> Result<MemberOptions, Failure> {
    let saved = MemberOptions::load(Some(&layout.config))?;
    let labels = labels::given(&options.label, &Env::from_process())?.unwrap_or(saved.labels);
    let non_voting = options.non_voting.unwrap_or(saved.non_voting);
    if non_voting {
        check_non_voting(options, layout)?;
    }
    Ok(MemberOptions { labels, non_voting })
}

/// Fails if another option would make this machine a voter.
fn check_non_voting(options: &SetupOptions, layout: &Layout) -> Result<(), Failure> {
    let was_witness = LocalNode::load(&layout.config)?.is_some_and(|local| local.witness);
    let conflict = if options.witness.unwrap_or(was_witness) {
        format!("{WITNESS_CONFLICT}: use --witness=false or --non-voting=false")
    } else if options.replace.is_some() {
        "a non-voting machine cannot replace another: use --non-voting=false".to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::usage(format!("{conflict}. Nothing has changed")))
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
