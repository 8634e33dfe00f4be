"""The frozen rules of edition 2026. A project of a later edition does not have this package."""
