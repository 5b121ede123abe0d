"""Long runs, which are outside both tiers."""
