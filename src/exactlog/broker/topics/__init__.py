"""The broker's topics and open partitions."""
