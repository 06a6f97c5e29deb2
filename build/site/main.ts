/** `npm run site`: writes the guides and the API reference to site/, as one website. It fails at a warning. */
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
  home,
  isApi,
  isImage,
  isLibrary,
  type Link,
  readPages,
  replaceLinks,
  splitSections,
} from './pages.js'

type RenderRule = (tokens: readonly { info: string; content: string }[], i: number, ...rest: unknown[]) => string

/** The used part of markdown-it, which typedoc installs without types. */
interface MarkdownParser {
  readonly renderer: { readonly rules: { fence: RenderRule } }
  readonly utils: { escapeHtml(text: string): string }
}

const outputDir = 'site'
const mermaid = 'assets/mermaid.js'
/**
 * typedoc passes the search field's value to lunr, which throws at `peer:stop` and finds all pages for `--json`. It
 * also looks for each word inside other words, so an `is` would find all pages too.
 */
const literalSearch = String.raw`<script>{
  const { get, set } = Object.getOwnPropertyDescriptor(HTMLInputElement.prototype, 'value')
  const input = document.getElementById('tsd-search-input')
  const words = () => get.call(input).replace(/(?<=^| )(an?|i[ns]?|to|of|do|the) +(?=\S)/gi, '')
  const literal = () => words().replace(/(^| )-+/g, '$1').replace(/[:^~]/g, '\\$&')
  Object.defineProperty(input, 'value', { set, get: literal })
}</script>`
const pages = readPages()
const groups = parseSidebarGroups(pages.get(home)!.markdown)
/** typedoc has no option to expand a sidebar group, but restores each one from storage, which may be blocked. */
const expandFirstGroup = `<script>try {
  localStorage[${JSON.stringify(`tsd-accordion-${groups[0]![0]}`)}] ??= 'true'
} catch {}</script>`
const documents = new Map<string, DocumentReflection>()
/** The addresses of the documents and of their sections. */
const urls = new Map<Reflection, string>()
const images = new Set<string>()

/** Gives a page the path of its file, so that `docs/start.md#install` becomes `docs/start.html#install`. */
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
  // Only a project with a readme gets index.html for it.
  parent.readme = [{ kind: 'text', text: '' }]
  for (const [path, { title }] of pages) {
    if (path === home) continue
    const document = new DocumentReflection(title, parent, [], {})
    parent.addChild(document)
    documents.set(path, document)
    urls.set(document, siteUrl(path))
  }
}

/** The links can be written only once the router has given the API its addresses. */
function fillDocuments(): void {
  for (const [path, { markdown }] of pages) {
    const text = replaceLinks(path, markdown, (link) => {
      if (isLibrary(link.path)) return link.text
      if (isImage(link.path)) images.add(link.path)
      return `[${link.text}](${posix.relative(posix.dirname(path), siteUrl(link.path, link.anchor))})`
    })
    if (path === home) project.readme = [{ kind: 'text', text }]
    else documents.get(path)!.content = [{ kind: 'text', text }]
  }
}

function siteUrl(path: string, anchor?: string): string {
  if (isImage(path)) return path
  if (isApi(path)) return app.renderer.router!.getFullUrl(resolveApiLink(path, anchor))
  const page = path === home ? 'index' : path.replace(/\.md$/, '')
  return anchor === undefined ? `${page}.html` : `${page}.html#${anchor}`
}

/** What a link to a page of docs/api names, such as `work.md#api-dispatcher-stop`. */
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

/** Makes each section of a guide a result of its own, so that a search leads to the place and not just the page. */
function indexSections(event: IndexEvent): void {
  const names = event.searchResults.filter((each) => !each.isDocument())
  const sections = [...pages].flatMap(([path, { title, markdown }]) => {
    if (!path.endsWith('.md')) return []
    const slugger = new Slugger(app.options.getValue('sluggerConfiguration'))
    // A result shows its parent's name. Its own must be the bare heading, which typedoc compares with the query.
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

/** A title without the part behind its colon. */
function shortTitle(title: string): string {
  return title.replace(/: .*/, '')
}

function addScripts(page: PageEvent): void {
  const { contents = '', url } = page
  // Mermaid has 2.5 MB, so only pages with a diagram load it. It can measure text only while the page is shown.
  const diagrams = `<script defer src="${posix.relative(posix.dirname(url), mermaid)}"></script>
<script>document.body.style.display = ''</script>`
  const scripts = literalSearch + expandFirstGroup + (contents.includes('<div class="mermaid">') ? diagrams : '')
  page.contents = contents.replace('</body>', () => `${scripts}</body>`)
}
