"""Signatures, Merkle trees and encryption."""
