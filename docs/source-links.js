// The book contains only docs/, so a link to any other file of the repository becomes text that gives the file's path.
for (const link of document.querySelectorAll("main a[href]")) {
  const href = link.getAttribute("href");
  // mdBook defines path_to_root on every page.
  const repository = `${path_to_root}../`;
  if (!href.startsWith(repository)) continue;

  const path = document.createElement("code");
  // mdBook has rewritten links to Markdown files.
  path.textContent = href.slice(repository.length).replace(/\.html(?=#|$)/, ".md");
  path.style.overflowWrap = "anywhere";
  if (path.textContent.endsWith(link.textContent)) {
    link.replaceWith(path);
  } else {
    link.replaceWith(...link.childNodes, " (", path, ")");
  }
}
