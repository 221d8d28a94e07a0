"""Read an account's fills, liquidations, triggers and payments, and add up its profit."""
