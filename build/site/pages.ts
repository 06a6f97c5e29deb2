/** Finds the site's pages and its sidebar by following the links of README.md. */
import { readFileSync } from 'node:fs'
import { posix } from 'node:path'

/** A file of the project, as a page. */
export interface Page {
  readonly title: string
  readonly markdown: string
}

/** A link whose `path` counts from the top of the project. */
export interface Link {
  readonly text: string
  readonly path: string
  readonly anchor: string | undefined
}

export const home = 'README.md'
export const isImage = (path: string): boolean => /\.(png|svg)$/.test(path)
export const isApi = (path: string): boolean => path.startsWith('docs/api/')
/** The site leaves out the library's sources. A link to them becomes plain text. */
export const isLibrary = (path: string): boolean => path.startsWith('lib/')

/** Matches a fenced block or a piece of code too, so that a link inside them stays as it is. */
const linkPattern = /^```[^]*?^```$|`[^`]+`|\[((?:`[^`]+`|[^\]`[])*)\]\(([^)\s]+)\)/gm
const headingPattern = /^```[^]*?^```$|^#+ (.+)$/gm
const languages: Readonly<Record<string, string>> = { '': 'text', service: 'ini' }

/** README.md and all files that its links lead to, directly or not, by their paths. */
export function readPages(): Map<string, Page> {
  const pages = new Map<string, Page>()
  const paths = new Set([home])
  for (const path of paths) {
    const page = readPage(path)
    pages.set(path, page)
    for (const link of extractLinks(path, page.markdown)) {
      if (![isImage, isApi, isLibrary].some((is) => is(link.path))) paths.add(link.path)
    }
  }
  return pages
}

/** A file that is not Markdown becomes one block of code, because a browser would download it. */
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

/** typedoc's anchors differ from GitHub's: they lack a heading's code, and have no double hyphens. */
function preserveGitHubAnchor(heading: string): string {
  const plain = heading.replaceAll('`', '')
  const anchor = plain
    .toLowerCase()
    .replaceAll(/^#+ |[^\w -]/g, '')
    .replaceAll(' ', '-')
  return anchor.includes('--') ? `<a id="${anchor}"></a>\n\n${plain}` : plain
}

/** Replaces each link to a file of the project by the result of `write`. */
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

/** The sidebar groups: the rows of the README's "Documentation" table, with "Features" second. Pages appear once. */
export function parseSidebarGroups(readme: string): [title: string, links: Link[]][] {
  const [features = '', more = ''] = ['Features', 'Documentation'].map((title) =>
    readme.split(/^## /m).find((section) => section.startsWith(`${title}\n`)),
  )
  const rows = [...more.matchAll(/^\| \**(.+?)\** \| (\[.*)$/gm)].map(([, title = '', cell = '']) => ({ title, cell }))
  rows.splice(1, 0, { title: 'Features', cell: features })
  const seen = new Set<string>()
  return rows.map(({ title, cell }) => [
    title,
    extractLinks(home, cell).filter(({ path }) => !seen.has(path) && seen.add(path)),
  ])
}

/** The text below each heading of a page, in their order. */
export function splitSections(markdown: string): { heading: string; text: string }[] {
  const headings = [...markdown.matchAll(headingPattern)].filter(([, heading]) => heading !== undefined)
  return headings.map(({ 1: heading = '', index }, i) => ({
    heading,
    text: markdown.slice(index, headings[i + 1]?.index),
  }))
}
