"""Creates projects with a release's own SDKs, and builds them into the directory `handlers`."""

import json
import os
import shutil
from pathlib import Path

from release import run

HERE = Path(__file__).resolve().parent
ENTRY_FILES = {"rust": "src/lib.rs", "javascript": "handler.js", "python": "handler.py"}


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


def create_checkout(sprag: Path, language: str) -> None:
    """Creates the project `checkout`, without building it."""
    # With the imports of guests/workflows, the tests find the prepared interpreter and its native code in their caches.
    run(sprag, "new", "checkout", "--lang", language, "--with", "state,config,http")
    shutil.copyfile(HERE / "checkout" / language / ENTRY_FILES[language], Path("checkout", ENTRY_FILES[language]))
    if language == "rust":
        features = ("--no-default-features", "--features=thread_rng")
        run("cargo", "add", "--quiet", "--manifest-path=checkout/Cargo.toml", "rand@0.10", *features)


def build_checkout(sprag: Path, language: str) -> Path:
    configure_cargo()
    create_checkout(sprag, language)
    run(sprag, "build", "checkout", "--out", "handlers")
    # A host of the future would compile an interpreter, and then delete it from the cache as long unused.
    Path("sprag.toml").write_text((HERE / "workflows.toml").read_text().replace("PROVIDER", "provider.invalid"))
    run(sprag, "check")
    return Path("handlers/checkout.wasm").resolve()
