# The manual as a site: `make site`. tools/site_hooks.py builds the navigation from the tables in docs/README.md.
site_name: exactlog
site_description: A Kafka-compatible, exactly-once event log in Python whose partitions are ACID tables
site_dir: .cache/site
strict: true
use_directory_urls: false  # so that the pages can also be read without a server
hooks: [tools/site_hooks.py]

theme:
  name: material
  font: false  # it would load fonts from another site
  features: [content.code.copy, navigation.footer, navigation.prune, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Switch to light mode}
extra_css: [site.css]

not_in_nav: /project/
validation:
  absolute_links: warn
  anchors: warn
  omitted_files: warn
  unrecognized_links: warn

markdown_extensions:
  - toc: {permalink: true}
  - pymdownx.highlight: {pygments_lang_class: true}
  - pymdownx.superfences

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [src]
          options:
            filters: ["!^_"]
            inherited_members: true
            merge_init_into_class: true
            members_order: source
            separate_signature: true
            show_if_no_docstring: true
            show_root_toc_entry: false
            show_signature_annotations: true
            show_source: false
            docstring_options: {warnings: false}
