"""Creates projects with a release's own SDKs, and builds them into the directory `handlers`."""

import json
import os
import re
import shutil
from contextlib import chdir
from pathlib import Path

from release import run

HERE = Path(__file__).resolve().parent
ENTRY_FILES = {"rust": "src/lib.rs", "javascript": "handler.js", "python": "handler.py"}
MANIFESTS = {"rust": "Cargo.toml", "javascript": "package.json", "python": "pyproject.toml"}
EDITION_ENTRY = re.compile(r'edition = "2027"\n|  "sprag": \{\n    "edition": "2027"\n  \},\n')
SHIELD = re.compile(r"\.cancellable\(false\)|, \{ cancellable: false \}|, cancellable=False")


def configure_cargo() -> None:
    """Makes the component small, and keeps this machine's paths out of it."""
    registries = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")).glob("registry/src/*")
    flags = [f"--remap-path-prefix={path}=." for path in registries]
    Path(".cargo").mkdir()
    Path(".cargo/config.toml").write_text(f'build.rustflags = {json.dumps(flags)}\nprofile.release.opt-level = "z"\n')


def build_orders(sprag: Path) -> None:
    configure_cargo()
    run(sprag, "new", "orders", "--lang", "rust", "--with", "state,config,sql")
    shutil.copyfile(HERE / "handler.rs", "orders/src/lib.rs")
    run(sprag, "build", "orders", "--out", "handlers")


def create_checkout(sprag: Path, language: str, edition: int) -> Path:
    """Creates the project `checkout` in a directory that is named after its edition, without building it."""
    project = Path(str(edition), "checkout")
    project.parent.mkdir()
    with chdir(project.parent):
        # With the imports of guests/workflows, the tests find the interpreter and its native code in their caches.
        run(sprag, "new", "checkout", "--lang", language, "--with", "state,config,http")
    entry = project / ENTRY_FILES[language]
    shutil.copyfile(HERE / "checkout" / entry.name, entry)
    if language == "rust":
        features = ("--no-default-features", "--features=thread_rng")
        run("cargo", "add", "--quiet", f"--manifest-path={project}/Cargo.toml", "rand@0.10", *features)
    if edition == 2026:
        manifest = project / MANIFESTS[language]
        manifest.write_text(EDITION_ENTRY.sub("", manifest.read_text()))
        entry.write_text(SHIELD.sub("", entry.read_text()))
        # Adds the SDK's code for that edition.
        run(sprag, "build", project, "--update-sdk", "--out", "discarded")
    return project


def build_checkout(sprag: Path, project: Path) -> Path:
    """Builds a copy, so that the project has none of the build's output."""
    copy = Path("built", project)
    shutil.copytree(project, copy)
    run(sprag, "build", copy, "--out", copy.parent / "handlers")
    # A host of the future would compile an interpreter, and then delete it from the cache as long unused.
    configuration = copy.parent / "sprag.toml"
    configuration.write_text((HERE / "workflows.toml").read_text().replace("PROVIDER", "provider.invalid"))
    run(sprag, "check", "--config", configuration)
    return (copy.parent / "handlers/checkout.wasm").resolve()
