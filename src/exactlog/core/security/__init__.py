"""The rules of users, SASL and ACLs. Salts and nonces are passed in, because the core draws no randomness."""
