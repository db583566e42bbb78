"""The operations that the API and the console share. They take and return the types of `http.models`."""
