# The manual as a site: `make site`. tools/site_hooks.py builds the navigation from the tables in docs/README.md.
site_name: exactlog
site_description: A Kafka-compatible, exactly-once event log in Python whose partitions are ACID tables
site_dir: .cache/site
strict: true
use_directory_urls: false  # so that the pages can also be read without a server
hooks: [tools/site_hooks.py]

theme:
  name: readthedocs
  highlightjs: false  # it would load a script from another site
  navigation_depth: 4
extra_css: [site.css]

not_in_nav: /project/
validation:
  absolute_links: warn
  anchors: warn
  omitted_files: warn
  unrecognized_links: warn

markdown_extensions:
  - toc: {permalink: true}
  - pymdownx.highlight: {noclasses: true}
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
