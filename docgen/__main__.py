"""Write every generated page."""

from docgen import commands, figures, tables, troubleshooting

for generator in (commands, figures, tables, troubleshooting):
    for path, content in generator.pages().items():
        path.write_text(content, encoding="utf-8")
