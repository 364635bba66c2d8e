"""`starling.explain` for arrays: a dry run of the graph, in which the rules decide on blocks of zeros."""
