//! Tests that span several modules.

mod plans;
