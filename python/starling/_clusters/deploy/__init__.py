"""What all kinds of clusters share: the companion, connecting, command lines and the scaling loop."""
