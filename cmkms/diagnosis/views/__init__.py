"""Render a status and its verdict as tables, a web page, gauges and HTTP responses."""
