"""Jobs on workers that share no memory, and whose links have a limited rate."""
