//! Reads remote repositories with the system's git.
