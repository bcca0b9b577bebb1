//! Turns a Dockerfile into build steps, without I/O.
