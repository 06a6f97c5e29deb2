/** Discovers the site's pages and sidebar by following the links in README.md. */
import { readFileSync } from 'node:fs'
import { posix } from 'node:path'

/** A file in the repository, rendered as a page. */
export interface Page {
  readonly title: string
  readonly markdown: string
}

/** A Markdown link, whose `path` is relative to the repository root. */
export interface Link {
  readonly text: string
  readonly path: string
  readonly anchor: string | undefined
}

export const homePage = 'README.md'
export const isImage = (path: string): boolean => /\.(png|svg)$/.test(path)
export const isApi = (path: string): boolean => path.startsWith('docs/api/')

/** Matches links. It also matches fenced blocks and inline code, so that links inside them are left unchanged. */
const linkPattern = /^```[^]*?^```$|`[^`]+`|\[((?:`[^`]+`|[^\]`[])*)\]\(([^)\s]+)\)/gm
const headingPattern = /^```[^]*?^```$|^#+ (.+)$/gm
const languages: Readonly<Record<string, string>> = { '': 'text', service: 'ini' }

/**
 * Returns README.md and the files that it links to, directly or indirectly, keyed by path. Images and the API
 * reference are excluded.
 */
export function readPages(): Map<string, Page> {
  const pages = new Map<string, Page>()
  const paths = new Set([homePage])
  for (const path of paths) {
    const page = readPage(path)
    pages.set(path, page)
    for (const link of extractLinks(path, page.markdown)) {
      if (!isImage(link.path) && !isApi(link.path)) paths.add(link.path)
    }
  }
  return pages
}

/**
 * Reads a page. A file that isn't Markdown is wrapped in a code block, because a browser would otherwise download it.
 */
function readPage(path: string): Page {
  const text = readFileSync(path, 'utf8').replaceAll('\r\n', '\n')
  if (path.endsWith('.md')) {
    const markdown = text.replaceAll(headingPattern, (all, heading) => (heading ? preserveGitHubAnchor(all) : all))
    return { title: /^# (.+)/m.exec(markdown)?.[1] ?? path, markdown }
  }
  const extension = posix.extname(path).slice(1)
  return {
    title: path,
    markdown: `# ${path}\n\n\`\`\`${languages[extension] ?? extension}\n${text.trimEnd()}\n\`\`\`\n`,
  }
}

/**
 * Adjusts a heading so that its GitHub anchor still works. TypeDoc's anchors omit inline code and collapse double
 * hyphens.
 */
function preserveGitHubAnchor(heading: string): string {
  const plain = heading.replaceAll('`', '')
  const anchor = plain
    .toLowerCase()
    .replaceAll(/^#+ |[^\w -]/g, '')
    .replaceAll(' ', '-')
  return anchor.includes('--') ? `<a id="${anchor}"></a>\n\n${plain}` : plain
}

/** Replaces each link to a file in the repository with the result of `write`. */
export function replaceLinks(from: string, markdown: string, write: (link: Link) => string): string {
  return markdown.replaceAll(linkPattern, (all, text: string, target: string | undefined) => {
    if (target === undefined || /^(\w+:|#)/.test(target)) return all
    const [file = '', anchor] = target.split('#')
    return write({ text, path: posix.join(posix.dirname(from), file), anchor })
  })
}

function extractLinks(from: string, markdown: string): Link[] {
  const links: Link[] = []
  replaceLinks(from, markdown, (link) => String(links.push(link)))
  return links
}

/** Returns the sidebar groups, which are the rows of the README's "Documentation" table. */
export function parseSidebarGroups(readme: string): [title: string, links: Link[]][] {
  const table = readme.split(/^## /m).find((section) => section.startsWith('Documentation\n')) ?? ''
  return [...table.matchAll(/^\| \**(.+?)\** \| (\[.*)$/gm)].map(([, title = '', cell = '']) => [
    title,
    extractLinks(homePage, cell),
  ])
}

/** Splits a page into sections, one per heading, in order. */
export function splitSections(markdown: string): { heading: string; text: string }[] {
  const headings = [...markdown.matchAll(headingPattern)].filter(([, heading]) => heading !== undefined)
  return headings.map(({ 1: heading = '', index }, i) => ({
    heading,
    text: markdown.slice(index, headings[i + 1]?.index),
  }))
}
