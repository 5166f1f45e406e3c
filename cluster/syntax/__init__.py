"""Small languages inside records' fields, which can be read without importing the records."""
