//! Snapshots: the repository, and the worker that fills it.
