"""The users and ACLs of a running broker, and the authentication of its connections."""
