//! The fields in which two versions of an object differ.
