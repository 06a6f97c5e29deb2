import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { extname, join, posix, sep } from 'node:path'
import { promisify } from 'node:util'
import { inflateSync } from 'node:zlib'
import t from 'tap'
import { complaints, openBrowser, withoutChromium } from '../../dashboard/fixtures/browser.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { readPage } from '../../fixtures/markdown.js'
import { projectRoot } from '../../fixtures/script.js'

interface Entry {
  readonly text: string
  readonly path?: string
  readonly children?: readonly Entry[]
}

t.setTimeout(fileTimeoutMs)
await promisify(execFile)(process.execPath, ['--import', 'tsx', 'build/site/main.ts'], { cwd: projectRoot })

const site = join(projectRoot, 'site')
const files = readdirSync(site, { recursive: true, encoding: 'utf8' }).map((file) => file.replaceAll(sep, '/'))
const read = (file: string): string => readFileSync(join(site, file), 'utf8')
const pages = new Map(files.filter((file) => file.endsWith('.html')).map((file) => [file, read(file)]))
const guides = readdirSync(join(projectRoot, 'docs'))
  .filter((file) => file.endsWith('.md'))
  .map((file) => ({ ...readPage(`docs/${file}`), url: `docs/${file.replace(/md$/, 'html')}` }))
const sidebar = unpacked('assets/navigation.js') as Entry[]
const flat = (entries: readonly Entry[]): Entry[] => entries.flatMap((each) => [each, ...flat(each.children ?? [])])

function unpacked(file: string): unknown {
  return JSON.parse(inflateSync(Buffer.from(read(file).split('"')[1]!, 'base64')).toString())
}

function leadsSomewhere(from: string, link: string): boolean {
  const [file = '', anchor = ''] = link.split('#')
  const target = file === '' ? from : posix.join(posix.dirname(from), file)
  if (!files.includes(target)) return false
  return anchor === '' || (pages.get(target) ?? read(target)).includes(` id="${anchor}"`)
}

t.test('every link in the pages, sidebar and search index points to an existing file and anchor', async (t) => {
  const inPages = [...pages].flatMap(([file, html]) =>
    [...html.matchAll(/<\w+(?: [^>]*?)? (?:href|src)="([^"]*)"/g)]
      .filter(([tag]) => !/^<a [^]*href="https?:/.test(tag))
      .map(([, link = '']) => [file, link] as const),
  )
  const { rows } = unpacked('assets/search.js') as { rows: { url: string }[] }
  const listed = [...rows.map(({ url }) => url), ...flat(sidebar).flatMap(({ path }) => path ?? [])]
  const links = new Map([...inPages, ...listed.map((url) => ['index.html', url] as const)].map((at) => [at.join(), at]))
  t.ok(inPages.length > 10_000 && listed.length > 1_000)
  t.strictSame(
    [...links.values()].filter(([from, link]) => !leadsSomewhere(from, link)),
    [],
  )
  for (const sample of ['docs/start.md', 'docs/start.html#nothing', 'https://example.com/a.js', '../README.md'])
    t.notOk(leadsSomewhere('index.html', sample), `catches ${sample}`)
})

t.test('each guide keeps its title and anchors, and appears once in the sidebar', async (t) => {
  t.strictSame(
    sidebar.slice(0, 3).map(({ text }) => text),
    ['Start here', 'More features', 'Development'],
  )
  for (const { text, anchors, url } of guides) {
    const title = /^# (.+)/m.exec(text)![1]!
    t.match(pages.get(url)?.replaceAll('&#39;', "'"), `<title>${title} | telepathine</title>`, url)
    t.strictSame(
      [...anchors].filter((anchor) => !leadsSomewhere(url, `#${anchor}`)),
      [],
      `anchors of ${url}`,
    )
    t.strictSame(
      flat(sidebar).flatMap(({ text, path }) => (path === url ? text : [])),
      [title.split(': ')[0]],
      `${url} in the sidebar`,
    )
  }
  t.match(pages.get('docs/events.html'), 'href="../interfaces/telepathine.SayOptions.html"', 'a link to the API')
})

t.test('the documentation site works in Chromium', withoutChromium, async (t) => {
  const types: Record<string, string> = { '.html': 'text/html', '.css': 'text/css', '.svg': 'image/svg+xml' }
  // GitHub Pages serves a project under a path with the project's name.
  const server = createServer(({ url = '' }, response) => {
    const file = join(site, url.replace('/project/', ''))
    if (url === '/favicon.ico') return response.end()
    if (!url.startsWith('/project/') || !existsSync(file)) return response.writeHead(404).end()
    return response.setHeader('content-type', types[extname(file)] ?? 'text/javascript').end(readFileSync(file))
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => server.close())
  const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const browser = await openBrowser()
  t.teardown(() => browser.close())
  const page = await browser.newPage({ viewport: { width: 360, height: 700 } })
  const found = complaints(page, origin)

  await t.test('each guide fits a phone screen, and each diagram is rendered', async (t) => {
    let diagrams = 0
    for (const path of ['README.md', 'ALGORITHM.md', 'ARCHITECTURE.md', ...guides.map(({ path }) => path)]) {
      await page.goto(`${origin}/project/${path.replace('README', 'index').replace(/md$/, 'html')}`)
      await page.locator('h1').waitFor()
      const count = readPage(path).blocks.filter(({ language }) => language === 'mermaid').length
      const pictures = page.locator('.mermaid > svg[aria-roledescription]:not([aria-roledescription="error"])')
      if (count > 0) await pictures.nth(count - 1).waitFor()
      diagrams += count
      t.equal(await page.evaluate('document.documentElement.scrollWidth'), 360, path)
    }
    t.ok(diagrams >= 6)
  })

  await t.test('search ranks the matching section or API name in the top five', async (t) => {
    await page.click('#tsd-search-trigger')
    const wanted = {
      'service discovery': 'docs/shared.html#service-discovery',
      'who is online': 'docs/shared.html#counting-online-users',
      getRemoteKeys: 'classes/telepathine.Telepathine.html#getremotekeys',
      'key:expired': 'docs/state.html#mirroring-keys',
      '--legacy': 'docs/migrating.html#differences-from-disruptor',
    }
    for (const [query, url] of Object.entries(wanted)) {
      await page.fill('#tsd-search-input', query)
      await t.resolves(page.locator(`#tsd-search-results li:nth-child(-n + 5) a[href$="${url}"]`).waitFor(), query)
    }
  })

  await t.test('search ranks the right page in the top three for common queries', async (t) => {
    const wanted = {
      'feature flags': 'docs/persistence.html',
      'graceful shutdown': 'docs/stopping.html',
      ERR_NO_WORKER: 'docs/work.html',
      throughput: 'bench/RESULTS.html',
    }
    for (const [query, url] of Object.entries(wanted)) {
      await page.fill('#tsd-search-input', query)
      const results = page.locator(`#tsd-search-results li:nth-child(-n + 3) a[href*="${url}"]`)
      await t.resolves(results.first().waitFor(), query)
    }
  })

  await t.test('on a first visit, only the first sidebar group is expanded', async (t) => {
    const visit = await browser.newPage()
    await visit.goto(`${origin}/project/index.html`)
    const expanded = visit.locator('#tsd-nav-container details[open] > summary')
    await expanded.first().waitFor()
    t.strictSame(await expanded.allTextContents(), ['Start here'])
  })

  t.strictSame(found, [], 'no page throws, misses a file or loads from another host')
})
