# The manual as a site: `mkdocs serve` shows it, `mkdocs build` writes build/site. Both need the extra `docs`,
# and Node.js 26 with npm for the playground.
site_name: raftkv
repo_url: !ENV REPOSITORY_URL # .github/workflows/site.yml sets it
site_dir: build/site
strict: true
hooks: [scripts/website/site_hooks.py] # also makes the navigation, from docs/README.md
watch: [raftkv, config.ini]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: /repository/
exclude_docs: /redirects.txt

theme:
  name: material # its successor, Zensical 0.1, does not run the hooks
  font: false # the site loads nothing from other hosts
  features: [content.code.copy, navigation.footer, search.highlight]
  palette:
    - { media: "(prefers-color-scheme: light)", scheme: default }
    - { media: "(prefers-color-scheme: dark)", scheme: slate }
extra_css: [site.css]

markdown_extensions:
  - md_in_html
  - pymdownx.highlight: { default_lang: python }
  - pymdownx.superfences
  - sane_lists
  - toc: { permalink: true }

plugins:
  - search: # scripts/website/site_search.js changes how queries are matched
      separator: '(?:[\s\-.,:;?!()\[\]{}<>=/*`"''’“”]|&(?:lt|gt|quot|amp|#x27);)+'
      pipeline: [stemmer] # stop words stay in the index, because `get` and `every` are methods
      fields:
        title: { boost: 4 }
        text: { boost: 1 }
        page: { boost: 1 } # the title of the section's page
  - mkdocstrings:
      handlers:
        python:
          options:
            docstring_style: null
            filters: ["!^_", "!^(compare|operation)$"]
            heading_level: 3
            inherited_members: true
            members_order: source
            separate_signature: true
            show_attribute_values: false
            show_bases: false
            show_if_no_docstring: true
            show_overloads: false
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
