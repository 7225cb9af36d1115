"""Checks the release guarantees by playing generated histories against a real binary. See README.md."""
