//! Reads a project's edition from its manifest.

use std::path::Path;

use sprag_runtime::Edition;

use crate::discover::discover;
use crate::files::{json_file, not_readable, read, toml_at, toml_file};
use crate::{Error, Language, Project};

impl Project {
    /// The edition in the nearest manifest of the project's language, in its directory or above. Without one, 2026.
    pub fn edition(&self) -> Result<Edition, Error> {
        let name = match self.language {
            Language::Rust => "Cargo.toml",
            Language::JavaScript => "package.json",
            Language::Python => "pyproject.toml",
            Language::C => "Makefile",
        };
        let Some(file) = self.folder.ancestors().map(|directory| directory.join(name)).find(|file| file.is_file())
        else {
            return Ok(Edition::default());
        };
        let Some(value) = declared_in(&file, self.language)? else { return Ok(Edition::default()) };
        value.trim_matches('"').parse().map_err(|error| not_readable(&file, &error))
    }
}

/// The oldest edition that an SDK in `root` must serve. `is_user` selects among the handlers at and below it.
pub(crate) fn oldest_edition(root: &Path, is_user: impl Fn(&Project) -> bool) -> Result<Edition, Error> {
    let discovery = discover(root)?;
    let handlers = discovery.handlers.into_iter().filter_map(|(_, project)| project.ok()).chain(discovery.separate);
    // An invalid manifest is reported by its own handler's build.
    let editions = handlers.filter(is_user).map(|project| project.edition().unwrap_or_default());
    Ok(editions.min().unwrap_or(Edition::E2027))
}

fn declared_in(file: &Path, language: Language) -> Result<Option<String>, Error> {
    let in_toml = |keys: &[&str]| {
        let text = |value: &toml::Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        Ok(toml_at(&toml_file(file)?, keys).map(text))
    };
    match language {
        Language::Rust => in_toml(&["package", "metadata", "sprag", "edition"]),
        Language::JavaScript => Ok(json_file(file)?.pointer("/sprag/edition").map(ToString::to_string)),
        Language::Python => in_toml(&["tool", "sprag", "edition"]),
        Language::C => {
            let text = read(file)?;
            let value = text.lines().find_map(|line| line.strip_prefix("SPRAG_EDITION")?.split_once('='));
            Ok(value.map(|(_, year)| year.trim().to_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::tests::folder;

    #[test]
    fn a_new_project_has_2027_and_an_update_of_the_sdk_keeps_the_edition() {
        for (language, manifest) in [
            (Language::Rust, "Cargo.toml"),
            (Language::JavaScript, "package.json"),
            (Language::Python, "pyproject.toml"),
            (Language::C, "Makefile"),
        ] {
            let parent = tempfile::tempdir().unwrap();
            let directory = crate::new(parent.path(), "orders", language, &[]).unwrap();
            let project = Project::find(&directory).unwrap().remove(0);
            assert_eq!(project.edition().unwrap(), Edition::E2027, "{language}");

            let file = directory.join(manifest);
            let text = read(&file).unwrap();
            crate::files::write(&file, &text.replace("2027", "2026")).unwrap();
            crate::update_sdk(&project).unwrap();
            assert_eq!(project.edition().unwrap(), Edition::E2026, "{language}");

            crate::files::write(&file, &text.replace("2027", "2028")).unwrap();
            let error = project.edition().unwrap_err().to_string();
            assert!(error.contains(manifest) && error.contains("unknown edition \"2028\""), "{error}");
        }
    }

    #[test]
    fn only_the_nearest_manifest_counts() {
        let root = folder(&[
            ("package.json", r#"{ "sprag": { "edition": 2027 } }"#),
            ("jobs/single.js", ""),
            ("old/package.json", r#"{ "main": "handler.js" }"#),
            ("old/handler.js", ""),
        ]);
        let edition = |path: &str| Project::find(&root.path().join(path)).unwrap()[0].edition().unwrap();
        assert_eq!(edition("jobs/single.js"), Edition::E2027);
        assert_eq!(edition("old/handler.js"), Edition::E2026);
    }
}
