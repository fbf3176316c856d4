"""Prints each count with its limit. tests/long-runs searches the output for the prefix of a violation."""


class Limits:
    def __init__(self):
        self.violations = 0

    def at_most(self, what, count, limit):
        is_violated = count > limit
        self.violations += is_violated
        print(f"  {'VIOLATION' if is_violated else 'ok'}: {what}: {count:,.1f} (limit {limit:,.1f})")

    def growth(self, what, before, after, factor=1, margin=0):
        self.at_most(f"{what}, from {before:,.1f}", after, before * factor + margin)
