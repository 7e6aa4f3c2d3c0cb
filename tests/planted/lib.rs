//! This package has no code. Its manifest explains its purpose.
