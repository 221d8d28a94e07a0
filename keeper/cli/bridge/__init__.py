"""`keeper bridge`: add, check and test the bridges that move the guard's funds."""
