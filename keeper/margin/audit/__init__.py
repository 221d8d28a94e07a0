"""The files and reports of `keeper audit`."""
