"""The web console: pages that the server renders, and that htmx refreshes."""
