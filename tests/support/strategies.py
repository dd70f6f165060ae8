"""Hypothesis strategies that several suites share."""

from hypothesis import strategies as st

characters = st.characters(exclude_categories=["Cs"])
"""The default alphabet of `st.text`: everything but surrogates. Hypothesis takes seconds to derive that from UTF-8."""
