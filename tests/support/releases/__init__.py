"""The code, the contracts and the stored networks of earlier releases."""
