"""Creates and configures Spark sessions."""
