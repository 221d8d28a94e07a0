"""What all lending venues share: the borrowers' book, its prices and its tasks."""
