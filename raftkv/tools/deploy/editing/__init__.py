"""Changes the folder: its description, its certificates, and the files that follow from them."""
