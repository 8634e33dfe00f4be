//! `samples/rabbitmq`, started as its README describes.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

use sprag_tests::host::{LOOPBACK_IDENTITY, Place, binary};

mod variants {
    use super::*;

    #[test]
    fn the_rabbitmq_sample_applies_a_duplicate_once_and_cleans_up() {
        let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("../samples/rabbitmq");
        let scratch = tempfile::tempdir_in("/tmp").expect("a directory");
        // Under root, PostgreSQL runs as another user.
        fs::set_permissions(&scratch, fs::Permissions::from_mode(0o755)).expect("permissions");
        let mut command = Command::new(sample.join("run"));
        command.args(["--no-build", "--sprag"]).arg(binary()).env("TMPDIR", scratch.path()).env("LC_ALL", "C.UTF-8");
        let output = command.envs(LOOPBACK_IDENTITY).output().expect("the script starts");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));

        assert_eq!(text.matches("We received your payment of 42.00.").count(), 1, "{text}");
        assert!(text.contains("ada@example.com |  4200\n(1 row)"), "{text}");
        let id = text.lines().find_map(|line| line.strip_prefix("Publishing PaymentReceived ")).expect("a message id");
        for endpoint in ["email", "audit"] {
            assert_eq!(text.lines().filter(|line| line.contains(id) && line.contains(endpoint)).count(), 1, "{text}");
        }
        assert_eq!(fs::read_dir(&scratch).expect("a directory").count(), 0);
        assert!(Place::of(&sample).sprag(&["test", "--no-build"]).done().stdout.ends_with("1 passed, 0 failed\n"));
    }
}
