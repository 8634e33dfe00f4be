//! Updates the SDK of a Rust handler, which other members of its Cargo workspace may use too.

use std::fs;
use std::path::PathBuf;

use crate::cargo::{enclosing_workspace, fit_sdk, inherited_path, rename_sdk, sdk_path};
use crate::shared_sdk::PACKAGE as SDK;
use crate::{Error, Language, Project, guard, sdk};

pub(crate) fn update_sdk(project: &Project) -> Result<(), Error> {
    let Some(workspace) = enclosing_workspace(&project.folder)? else { return sdk::update_sdk(project) };
    let shared = inherited_path(&project.folder, SDK)?.and_then(|path| fs::canonicalize(path).ok());
    let own = sdk::own_copy(project);
    let shared = shared.filter(|path| path.ends_with(SDK) && path.starts_with(&workspace.root) && !own.exists());
    // The other members can also depend on a member's own copy.
    let copy = shared.as_ref().unwrap_or(&own);
    let is_copy = |path: PathBuf| fs::canonicalize(path).is_ok_and(|path| path == *copy);
    let is_user = |it: &Project| sdk_path(&it.folder).ok().flatten().is_some_and(|path| is_copy(it.folder.join(path)));
    guard::check_users(&workspace.root, copy, Language::Rust, is_user)?;
    match shared {
        Some(shared) => {
            sdk::install(shared.parent().expect("the path ends with the SDK's name"), Language::Rust)?;
            fit_sdk(&shared, SDK)
        }
        None => sdk::update_sdk(project).and_then(|()| rename_sdk(&project.folder, &project.name)),
    }
}
