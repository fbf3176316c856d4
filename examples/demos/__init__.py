"""The demos that `examples/demo` runs. They need only Python's standard library."""
