"""The workflows of `sprag.testing.TestHost` in edition 2026."""
