//! Translates `uv.lock` into pip's constraints, so that a build does not need uv.

use std::path::PathBuf;

use toml::Value;

use crate::Error;
use crate::files::toml_file;

/// The package name in the form that PEP 503 compares.
pub(crate) fn normalize(name: &str) -> String {
    name.split(['-', '_', '.']).filter(|part| !part.is_empty()).collect::<Vec<_>>().join("-").to_lowercase()
}

fn text<'a>(value: &'a Value, key: &str) -> Option<&'a str> {
    value.get(key)?.as_str()
}

/// The path of a `uv.lock`.
pub(crate) struct Lock(pub PathBuf);

pub(crate) struct LockedPackage {
    /// Normalised.
    pub name: String,
    /// None for local packages, whose version follows their sources.
    pub version: Option<String>,
    /// The pip constraint that pins it.
    pub constraint: Option<String>,
}

impl Lock {
    pub(crate) fn packages(&self) -> Result<Vec<LockedPackage>, Error> {
        let lock = toml_file(&self.0)?;
        let packages = lock.get("package").and_then(Value::as_array).into_iter().flatten();
        let locked = |package: &Value| {
            let constraint = self.constraint(package);
            let version = constraint.as_ref().and(text(package, "version")).map(str::to_owned);
            Some(LockedPackage { name: normalize(text(package, "name")?), version, constraint })
        };
        Ok(packages.filter_map(locked).collect())
    }

    fn constraint(&self, package: &Value) -> Option<String> {
        let source = package.get("source")?;
        let pin = if let Some(git) = text(source, "git") {
            let (url, commit) = git.rsplit_once('#')?;
            let (url, query) = url.split_once('?').unwrap_or((url, ""));
            let subdirectory = query.split('&').find(|pair| pair.starts_with("subdirectory="));
            let fragment = subdirectory.map(|pair| format!("#{}", pair.replace("%2F", "/"))).unwrap_or_default();
            format!(" @ git+{url}@{commit}{fragment}")
        } else if let Some(url) = text(source, "url") {
            format!(" @ {url}")
        } else {
            match text(source, "registry")? {
                // pip's own configuration may name a mirror of PyPI.
                "https://pypi.org/simple" => format!("=={}", text(package, "version")?),
                // By its name alone, pip would take a private package from PyPI.
                registry => format!(" @ {}", self.file_url(package, registry)?),
            }
        };
        // A package is locked in several versions if they differ between Python versions or platforms.
        let markers = package.get("resolution-markers").and_then(Value::as_array).into_iter().flatten();
        let markers: Vec<_> = markers.filter_map(|marker| Some(format!("({})", marker.as_str()?))).collect();
        let marker = if markers.is_empty() { String::new() } else { format!(" ; {}", markers.join(" or ")) };
        Some(format!("{}{pin}{marker}", text(package, "name")?))
    }

    /// Prefers a WASI or pure wheel, then a wheel that pip installs without compiling, then the source package.
    fn file_url(&self, package: &Value, registry: &str) -> Option<String> {
        let url = |file: &Value| {
            let local =
                || Some(format!("file://{}", self.0.with_file_name(registry).join(text(file, "path")?).display()));
            text(file, "url").map(str::to_owned).or_else(local).map(|url| url.replace(' ', "%20"))
        };
        let wheels = package.get("wheels").and_then(Value::as_array).into_iter().flatten();
        let wheels: Vec<String> = wheels.filter_map(url).collect();
        let is_native = |url: &&String| {
            let mut tags = url.rsplit('-');
            tags.next().is_some_and(sprag_platform::is_native_wheel_platform)
                && matches!(tags.next(), Some("cp314" | "abi3"))
        };
        let tagged = |tag: &str| wheels.iter().find(|url| url.rsplit('-').next().is_some_and(|it| it.contains(tag)));
        let wheel = tagged("wasi").or(tagged("any.whl")).or(wheels.iter().find(is_native));
        wheel.cloned().or_else(|| url(package.get("sdist")?)).or_else(|| wheels.first().cloned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::tests::folder;

    #[test]
    fn the_lock_file_pins_versions_and_sources() {
        let root = folder(&[(
            "uv.lock",
            r#"package = [
              { name = "a", version = "1", source = { registry = "https://pypi.org/simple" }, resolution-markers = ["x", "y"] },
              { name = "b", version = "1", source = { git = "https://git.example/b?subdirectory=p%2Fb&tag=v1#abc" } },
              { name = "c", version = "1", source = { registry = "https://index.example" }, wheels = [
                { url = "https://index.example/c-1-cp311-cp311-win32.whl" },
                { url = "https://index.example/c-1-py3-none-any.whl" },
              ] },
              { name = "d", version = "1", source = { editable = "packages/d" } },
            ]"#,
        )]);
        let packages = Lock(root.path().join("uv.lock")).packages().unwrap();
        let expected = [
            "a==1 ; (x) or (y)",
            "b @ git+https://git.example/b@abc#subdirectory=p/b",
            "c @ https://index.example/c-1-py3-none-any.whl",
        ];
        assert_eq!(packages.into_iter().filter_map(|it| it.constraint).collect::<Vec<_>>(), expected);
    }
}
