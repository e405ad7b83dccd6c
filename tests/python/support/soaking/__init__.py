"""The parts of soak.py: what runs, what happens to it, and what must hold."""
