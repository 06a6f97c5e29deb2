import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { AppHost } from '../lib/apps/index.js'
import { errorCodes, Telepathine } from '../lib/index.js'
import { Dispatcher } from '../lib/work/index.js'
import { readPage } from './fixtures/markdown.js'
import { brokenLinks } from './fixtures/pages.js'
import { projectRoot } from './fixtures/script.js'

const guides = readdirSync(join(projectRoot, 'docs'))
  .filter((file) => file.endsWith('.md'))
  .map((file) => `docs/${file}`)
const others = [
  'ALGORITHM.md',
  'ARCHITECTURE.md',
  'CHANGELOG.md',
  'CONTRIBUTING.md',
  'SECURITY.md',
  'bench/RESULTS.md',
  'bench/PROFILES.md',
  'simulation/README.md',
  'test/search/README.md',
]

t.test('the docs have no broken links', async (t) => {
  const api = readdirSync(join(projectRoot, 'docs/api')).map((file) => `docs/api/${file}`)
  for (const path of [...guides, ...others, ...api]) t.strictSame(brokenLinks(path), [], path)
})

t.test('every source path in ARCHITECTURE.md exists', async (t) => {
  const paths = captured(readPage('ARCHITECTURE.md').text, /`((?:lib|test|simulation|bench|build)\/[\w./-]*)`/g)
  t.ok(paths.length > 100)
  t.strictSame(
    paths.filter((path) => !existsSync(join(projectRoot, path))),
    [],
  )
})

t.test('no page tells users to install the unrelated telepathine package from the npm registry', async (t) => {
  const { version } = JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8')) as { version: string }
  for (const path of ['README.md', ...guides, ...others]) {
    const { text } = readPage(path)
    t.notMatch(text, /\b(npm|pnpm|yarn|bun) (install|i|add)( [\w.@/-]+)* telepathine(?![\w/-])/, path)
    for (const packed of captured(text, /telepathine-([\d.]+(?:-dev)?)\.tgz/g))
      t.equal(packed, version, `tarball in ${path}`)
    if (text.includes('npx telepathine')) t.match(text, /start\.md#install|^## Install$/m, `installation in ${path}`)
  }
})

t.test('the package version matches the changelog, or ends in -dev if there are unreleased changes', async (t) => {
  const { version } = JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8')) as { version: string }
  const [latest] = captured(readPage('CHANGELOG.md').text, /^## (\S+)/gm)
  t.equal(latest, version.endsWith('-dev') ? 'Unreleased' : version)
})

t.test('only the upgrade and migration guides mention earlier releases', async (t) => {
  // Don't match IP addresses, the tarball's name, or longer version numbers of other programs.
  const byNumber = /(?<![\w.-])1\.\d\.\d+(?!\.?\d)|\breleases?\s+\d\S*/gi
  const byAge = /\b(?:earlier|older|old|previous|former)\s+releases?\b/gi
  for (const path of guides.filter((each) => !/\/(upgrading|migrating)\.md$/.test(each))) {
    const { text } = readPage(path)
    t.strictSame(
      [byNumber, byAge].flatMap((pattern) => text.match(pattern) ?? []),
      [],
      path,
    )
  }
})

/** The links in the README's "Documentation" table, from which the site's sidebar is built. */
const contents = readPage('README.md', /^## Documentation$[^]*?^## /m.exec(readPage('README.md').text)![0]).links

t.test("the README's table of contents lists every guide once", async (t) => {
  for (const path of guides) t.equal(contents.filter((link) => link === path).length, 1, path)
})

t.test('each page of the main path ends with a link to the next one', async (t) => {
  const mainPath = contents.slice(0, contents.indexOf('docs/production.md') + 1)
  t.ok(mainPath.length > 10)
  for (const [i, path] of mainPath.slice(0, -1).entries())
    t.equal(`docs/${readPage(path).links.at(-1)}`, mainPath[i + 1], path)
})

t.test('each known issue has a workaround and a test that reproduces it', async (t) => {
  const rows = [...readPage('docs/known-faults.md').text.matchAll(/^\| \*\*(.+?)\*\* \|(.*)\|$/gm)]
  for (const [, name, cells = ''] of rows) t.match(cells, /^ \S.* \| \S/, `${name} has a workaround`)
  const tested = readdirSync(join(projectRoot, 'test/known-issues'))
    .filter((file) => file.endsWith('.test.ts'))
    .map((file) => readFileSync(join(projectRoot, 'test/known-issues', file), 'utf8'))
    .flatMap((source) => captured(source, /'known issue: ([^']+)'/g))
  t.strictSame(rows.map(([, name = '']) => name).toSorted(), tested.toSorted())
})

t.test('each replacement snippet in the tables of docs/migrating.md also appears in one of its examples', async (t) => {
  const { text, blocks } = readPage('docs/migrating.md')
  const cells = [...text.matchAll(/^\| `.*? \| (.*?) \|$/gm)].map(([, cell]) => cell ?? '')
  // Compare each snippet up to its ellipsis, and skip snippets that are only a name.
  const lines = cells.flatMap((cell) => [...cell.matchAll(/`([^`]+)`/g)].map(([, line]) => line?.split('…')[0]?.trim()))
  const shown = lines.filter((line) => line !== undefined && line.includes(' ')) as string[]
  t.ok(shown.length >= 20)
  for (const line of shown)
    t.ok(
      blocks.some(({ code }) => code.includes(line)),
      line,
    )
})

t.test('the reference lists the members, events, options and error codes of the public API', async (t) => {
  const { text } = readPage('docs/reference.md')
  const read = (path: string): string => readFileSync(join(projectRoot, path), 'utf8')
  const options = read('lib/peer/options.ts').match(/interface TelepathineOptions \{.*?^\}/ms)?.[0] ?? ''
  const events = read('lib/telepathine.ts').match(/interface TelepathineEvents \{.*?^\}/ms)?.[0] ?? ''
  const work = read('lib/work/types.ts')
  const ofWork = ['Call', 'ServeOptions', 'CallOptions', 'GatherOptions', 'DispatcherOptions'].map((name) => {
    return new RegExp(`interface ${name}[ <].*?^}`, 'ms').exec(work)?.[0] ?? ''
  })
  const fieldsOf = (source: string): string[] => captured(source, /^  (?:readonly )?(\w+)(?:\?:|:|\()/gm)
  const aside = new Set(['constructor', 'on', 'once', 'sayAndCopy', 'viewOf']) // Inherited or internal.
  const membersOf = (prototype: object) => Object.getOwnPropertyNames(prototype).filter((name) => !aside.has(name))

  const section = (title: string): string => text.split(/^## /m).find((part) => part.startsWith(`${title}\n`)) ?? ''
  /**
   * Returns the API names in the first column of a section's tables. A name that is only mentioned in prose isn't
   * considered documented.
   */
  const entries = (title: string): string[] =>
    captured(section(title), /^\| (.*?) \|/gm).flatMap((cell) => captured(cell, /`(\w+(?::\w+)*)[^`]*`/g))
  const inCode = (title: string): string[] =>
    captured(section(title), /`([^`]+)`/g).flatMap((code) => code.split(/\W+/))
  const lists: Record<string, readonly [wanted: readonly string[], listed: readonly string[]]> = {
    'members of a peer': [membersOf(Telepathine.prototype), entries('Telepathine')],
    events: [captured(events, /^  '?([\w:]+)'?: \[/gm), entries('Peer events')],
    options: [fieldsOf(options), entries('Options')],
    'members of a dispatcher': [membersOf(Dispatcher.prototype), entries('Dispatcher')],
    'options of work': [ofWork.flatMap(fieldsOf), inCode('Dispatcher')],
    'error codes': [errorCodes, entries('Error codes')],
  }
  for (const [kind, [wanted, listed]] of Object.entries(lists)) {
    t.ok(wanted.length > 10, `${wanted.length} ${kind}`)
    t.strictSame(
      wanted.filter((name) => !listed.includes(name)),
      [],
      kind,
    )
  }
})

function captured(text: string, pattern: RegExp): string[] {
  return [...text.matchAll(pattern)].map(([, part = '']) => part)
}

t.test('docs/http.md lists all routes', async (t) => {
  const peer = await new Telepathine(0, [], { http: true }).start().ready()
  t.teardown(() => peer.stop())
  const data = await mkdtemp(join(tmpdir(), 'telepathine-docs-'))
  t.teardown(() => rm(data, { recursive: true, force: true }))
  const host = await new AppHost(peer, { data }).start()
  t.teardown(() => host.stop())
  const { paths } = (await (await fetch(`http://${peer.name}/openapi.json`)).json()) as { paths: object }
  t.ok(Object.keys(paths).length > 10)
  const { text } = readPage('docs/http.md')
  for (const path of Object.keys(paths)) {
    // The dashboard's assets are not part of the public API.
    if (path.startsWith('/dashboard/')) continue
    const shown = path.replaceAll('{dir}', '<folder>').replaceAll(/\{(\w+)\}/g, '<$1>')
    t.match(text, new RegExp(`${shown}\\b|${shown}\``), path)
  }
})

/** Returns the lines of a page's shell code blocks. */
function commandsOf(path: string): string[] {
  return readPage(path).blocks.flatMap(({ language, code }) => (language === 'sh' ? code.trimEnd().split('\n') : []))
}

/**
 * Whether a command would break if pasted into interactive zsh. That shell doesn't support comments, fails on a glob
 * without matches, and expands `!` and a leading `=`.
 */
function tripsZsh(command: string): boolean {
  const bare = command.replaceAll(/'[^']*'|"[^"!]*"/g, "''")
  // A `*` in a path under the home directory is an intentional glob.
  return /[?*[!]|(^|\s)[#=]/.test(bare.replaceAll(/~\/[\w./*-]+/g, ''))
}

t.test('every shell command in the docs can be pasted into interactive zsh', async (t) => {
  const pages = ['README.md', ...guides, ...others]
  const commands = pages.flatMap(commandsOf)
  t.ok(commands.length > 100)
  t.strictSame(commands.filter(tripsZsh), [])
  for (const sample of ['node a.js 1  # until Ctrl-C', '# first', 'curl a/b?c=d', 'hear order:*', 'echo "hi!x"'])
    t.ok(tripsZsh(sample), `catches ${sample}`)
})

t.test('commands in README.md use only plain words and &&, so they also work in cmd.exe', async (t) => {
  const isPlain = (command: string): boolean =>
    command.split(' && ').every((part) => /^(npm|npx|node)( [\w.:/=-]+)+$/.test(part))
  const inline = captured(readPage('README.md').text, /`((?:npm|npx|node) [^`]+)`/g)
  const commands = [...commandsOf('README.md'), ...inline]
  t.ok(commands.length >= 8)
  t.strictSame(
    commands.filter((command) => !isPlain(command)),
    [],
  )
  for (const sample of ['(cd a && npm pack)', 'PORT=1 node a.js', "node a.js 'b c'", 'node a.js $PORT', 'node a.js &'])
    t.notOk(isPlain(sample), `catches ${sample}`)
})

t.test('each code block that the docs tests skip states the reason', async (t) => {
  const silent = [...guides, ...others].flatMap((path) => {
    return readPage(path).blocks.filter(({ info }) => info !== '' && !/^(not run: |needs )\S+/.test(info))
  })
  t.strictSame(silent, [])
})
