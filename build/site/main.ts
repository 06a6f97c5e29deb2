/**
 * `npm run site`: writes the guides and the API reference to site/ as a single website. Any warning fails the build.
 */
import { cpSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join, posix } from 'node:path'
import {
  Application,
  DefaultTheme,
  DocumentReflection,
  IndexEvent,
  KindRouter,
  type NavigationElement,
  PageEvent,
  type ProjectReflection,
  Reflection,
  ReflectionKind,
  RendererEvent,
  Slugger,
} from 'typedoc'
import { childAnchor, nameModules } from '../api-pages.js'
import { subpaths } from '../subpaths.js'
import {
  parseSidebarGroups,
  homePage,
  isApi,
  isImage,
  type Link,
  readPages,
  replaceLinks,
  splitSections,
} from './pages.js'

type RenderRule = (tokens: readonly { info: string; content: string }[], i: number, ...rest: unknown[]) => string

/** The subset of markdown-it's API that is used here. TypeDoc installs it without types. */
interface MarkdownParser {
  readonly renderer: { readonly rules: { fence: RenderRule } }
  readonly utils: { escapeHtml(text: string): string }
}

const outputDir = 'site'
const mermaid = 'assets/mermaid.js'
/**
 * A script that sanitizes the search query. TypeDoc passes the query straight to lunr, which throws on `peer:stop` and
 * matches every page for `--json`. Query words also match inside other words, so the script removes short ones such as
 * `is`, which would match every page too.
 */
const sanitizeSearchScript = String.raw`<script>{
  const { get, set } = Object.getOwnPropertyDescriptor(HTMLInputElement.prototype, 'value')
  const input = document.getElementById('tsd-search-input')
  const words = () => get.call(input).replace(/(?<=^| )(an?|i[ns]?|to|of|do|the) +(?=\S)/gi, '')
  const literal = () => words().replace(/(^| )-+/g, '$1').replace(/[:^~]/g, '\\$&')
  Object.defineProperty(input, 'value', { set, get: literal })
}</script>`
const pages = readPages()
const groups = parseSidebarGroups(pages.get(homePage)!.markdown)
/**
 * A script that expands the first sidebar group by default. TypeDoc has no option for that, but it restores each
 * group's state from `localStorage`. The script catches errors, because the browser might block storage.
 */
const expandFirstGroupScript = `<script>try {
  localStorage[${JSON.stringify(`tsd-accordion-${groups[0]![0]}`)}] ??= 'true'
} catch {}</script>`
const documents = new Map<string, DocumentReflection>()
/** The URLs of the documents and their sections. */
const urls = new Map<Reflection, string>()
const images = new Set<string>()

/**
 * Gives each page the same path as its source file, so that `docs/start.md#install` becomes `docs/start.html#install`.
 */
class SiteRouter extends KindRouter {
  protected override getIdealBaseName(reflection: Reflection): string {
    return urls.get(reflection)?.replace(/\.html$/, '') ?? super.getIdealBaseName(reflection)
  }

  override getFullUrl(target: Reflection): string {
    return urls.get(target) ?? super.getFullUrl(target)
  }
}

class SiteTheme extends DefaultTheme {
  override buildNavigation(): NavigationElement[] {
    const modules = super.buildNavigation(project).filter(({ kind }) => kind === ReflectionKind.Module)
    const toNavigationEntry = ({ text, path }: Link): NavigationElement => {
      const url = siteUrl(path)
      if (isApi(path)) return { text, path: url, children: modules }
      return { text: path.endsWith('.md') ? shortTitle(pages.get(path)!.title) : text, path: url }
    }
    return groups.map(([text, links]) => ({ text, children: links.map(toNavigationEntry) }))
  }
}

const app = await Application.bootstrapWithPlugins({
  options: 'build/typedoc.json',
  entryPoints: subpaths.map(({ source }) => source),
  name: 'telepathine',
  theme: 'site',
  router: 'site',
  customCss: join(import.meta.dirname, 'style.css'),
  headings: { readme: false, document: false },
  hideGenerator: true,
  includeHierarchySummary: false,
  visibilityFilters: {},
  navigation: { includeFolders: false },
  searchInDocuments: true,
  highlightLanguages: ['js', 'ts', 'sh', 'json', 'jsonc', 'yaml', 'html', 'nginx', 'ini', 'sql', 'bat'],
  ignoredHighlightLanguages: ['hex', 'haproxy'],
  markdownItOptions: { html: true, linkify: false },
  markdownItLoader: (parser: MarkdownParser) => {
    const { rules } = parser.renderer
    const { fence } = rules
    rules.fence = (tokens, i, ...rest) => {
      const { info, content } = tokens[i]!
      if (info !== 'mermaid') return fence(tokens, i, ...rest)
      return `<div class="mermaid">${parser.utils.escapeHtml(content)}</div>`
    }
  },
})
nameModules(app)
app.renderer.defineRouter('site', SiteRouter)
app.renderer.defineTheme('site', SiteTheme)
app.renderer.on(RendererEvent.BEGIN, fillDocuments)
app.renderer.on(IndexEvent.PREPARE_INDEX, indexSections)
app.renderer.on(PageEvent.END, addScripts)

const project = (await app.convert()) ?? process.exit(1)
addDocuments(project)
await app.generateDocs(project, outputDir)
for (const path of images) cpSync(path, join(outputDir, path))
cpSync(createRequire(import.meta.url).resolve('@mermaid-js/tiny'), join(outputDir, mermaid))
if (app.logger.hasErrors() || app.logger.hasWarnings()) process.exitCode = 1
else console.log(`Open ${outputDir}/index.html in a browser.`)

function addDocuments(parent: ProjectReflection): void {
  // TypeDoc only uses index.html for the readme if the project has one, so add a placeholder.
  parent.readme = [{ kind: 'text', text: '' }]
  for (const [path, { title }] of pages) {
    if (path === homePage) continue
    const document = new DocumentReflection(title, parent, [], {})
    parent.addChild(document)
    documents.set(path, document)
    urls.set(document, siteUrl(path))
  }
}

/**
 * Fills in the documents' content. This must run after the router has assigned URLs to the API reference, because the
 * documents link to it.
 */
function fillDocuments(): void {
  for (const [path, { markdown }] of pages) {
    const text = replaceLinks(path, markdown, (link) => {
      if (isImage(link.path)) images.add(link.path)
      return `[${link.text}](${posix.relative(posix.dirname(path), siteUrl(link.path, link.anchor))})`
    })
    if (path === homePage) project.readme = [{ kind: 'text', text }]
    else documents.get(path)!.content = [{ kind: 'text', text }]
  }
}

function siteUrl(path: string, anchor?: string): string {
  if (isImage(path)) return path
  if (isApi(path)) return app.renderer.router!.getFullUrl(resolveApiLink(path, anchor))
  const page = path === homePage ? 'index' : path.replace(/\.md$/, '')
  return anchor === undefined ? `${page}.html` : `${page}.html#${anchor}`
}

/** Returns the reflection that a link into docs/api refers to, such as `work.md#api-dispatcher-stop`. */
function resolveApiLink(path: string, anchor = 'api'): Reflection {
  const name = posix.basename(path, '.md')
  if (name === 'README') return project
  const modules = project.getChildrenByKind(ReflectionKind.Module).filter((each) => posix.basename(each.name) === name)
  const targets = modules.map((module) => ({ at: 'api', target: module }))
  for (const { at, target } of targets) {
    if (at === anchor) return target
    targets.push(...(target.children ?? []).map((child) => ({ at: childAnchor(at, child.name), target: child })))
  }
  throw new Error(`the API has no ${path}#${anchor}`)
}

/**
 * Indexes each section of a guide separately, so that a search result leads to the section rather than just the page.
 */
function indexSections(event: IndexEvent): void {
  const names = event.searchResults.filter((each) => !each.isDocument())
  const sections = [...pages].flatMap(([path, { title, markdown }]) => {
    if (!path.endsWith('.md')) return []
    const slugger = new Slugger(app.options.getValue('sluggerConfiguration'))
    // Create a parent that is named after the page, because search results display their parent's name. The page title
    // can't go in the section's own name, which TypeDoc matches against the query.
    const page = new DocumentReflection(shortTitle(title), project, [], {})
    return splitSections(markdown).map(({ heading, text }, i) => {
      const section = new DocumentReflection(heading, i === 0 ? project : page, [{ kind: 'text', text }], {})
      const anchor = slugger.slug(heading)
      urls.set(section, siteUrl(path, i === 0 ? undefined : anchor))
      if (path.startsWith('docs/')) section.relevanceBoost = i === 0 ? 3 : 2
      return section
    })
  })
  event.searchResults = [...sections, ...names]
  event.searchFields = event.searchResults.map(() => ({}))
}

/** Removes the part of a title after the colon. */
function shortTitle(title: string): string {
  return title.replace(/: .*/, '')
}

function addScripts(page: PageEvent): void {
  const { contents = '', url } = page
  // Mermaid is 2.5 MB, so only pages with a diagram load it. It can only measure text while the page is visible.
  const diagrams = `<script defer src="${posix.relative(posix.dirname(url), mermaid)}"></script>
<script>document.body.style.display = ''</script>`
  const scripts =
    sanitizeSearchScript + expandFirstGroupScript + (contents.includes('<div class="mermaid">') ? diagrams : '')
  page.contents = contents.replace('</body>', () => `${scripts}</body>`)
}
