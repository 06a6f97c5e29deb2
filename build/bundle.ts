/**
 * Bundles the package's JavaScript into one file per entry point and per thread or process script, with shared code in
 * `dist/lib/common`. A few files load much faster than about four hundred separate modules.
 */
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { build, rolldown, type OutputChunk, type Plugin } from 'rolldown'
import { dashboardDependencies, programs, shim } from './contents.js'
import { dependenciesPlugin, withoutImportMeta, writePackagesModules } from './plugins.js'
import { subpaths } from './subpaths.js'

interface Manifest {
  readonly bin: Readonly<Record<string, string>>
  readonly inlinedDependencies: Readonly<Record<string, string>>
}

interface Package {
  readonly name: string
  readonly version: string
  readonly license: string
  readonly dir: string
}

const root = join(import.meta.dirname, '..')
const dist = join(root, 'dist')
const manifest = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as Manifest

const published = [...subpaths.map(({ source }) => source), ...Object.values(manifest.bin)]
const entries = [...published.map((file) => file.replace(/^(\.\/)?dist\//, '')), ...programs].map((file) =>
  file.replace(/\.[jt]s$/, ''),
)

/** Embeds the dashboard's files in a module, so that users' bundlers include them. */
const embedDashboardPlugin: Plugin = {
  name: 'page-files',
  load: {
    filter: { id: /[\\/]lib[\\/]http[\\/]page-files\.ts$/ },
    handler() {
      const dir = join(dist, 'dashboard')
      const files = readdirSync(dir).map((name) => [name, readFileSync(join(dir, name), 'utf8')])
      return `const files = ${JSON.stringify(files)}
        export async function readPage() {
          return new Map(files.map(([name, text]) => [name, Buffer.from(text)]))
        }`
    },
  },
}

/**
 * Makes the CLI load Commander and Node.js's built-in modules with `require`, which shortens its startup by a tenth.
 * `import` would scan Commander for exports, and initialize the parts of `node:fs` that are otherwise loaded on demand.
 * The CLI also skips `#packages`, which loads a peer's dependencies. The library can do neither, because users' tools
 * process it. No lines move, so the source map stays valid.
 */
const cliStartupPlugin: Plugin = {
  name: 'cli-startup',
  renderChunk(code, { fileName }) {
    if (!Object.values(manifest.bin).includes(`dist/${fileName}`)) return null
    const load = `process.getBuiltinModule('node:module').createRequire(import.meta.url)`
    const rewritten = code
      .replace('import { resolveImport } from "#packages"', 'const resolveImport = (name) => import.meta.resolve(name)')
      .replaceAll(
        /^import (\{.*\}) from ("(?:node:.+|commander)")/gm,
        (_, names: string, source: string) => `const ${names.replaceAll(' as ', ': ')} = ${load}(${source})`,
      )
    return { code: rewritten, map: null }
  },
}

const bundle = await rolldown({
  cwd: root,
  input: Object.fromEntries(entries.map((entry) => [entry, `./${entry}.ts`])),
  platform: 'node',
  transform: { target: 'node20.19', ...withoutImportMeta },
  resolve: { symlinks: false },
  plugins: [embedDashboardPlugin, dependenciesPlugin, cliStartupPlugin],
  logLevel: 'warn',
})
/**
 * Matches the modules that both a queue's worker thread and a peer use. They get their own chunk, because otherwise the
 * thread would load the whole peer chunk to use one of them.
 */
const queueThreadModulePattern = matchModules([
  'common/(debug|async/(retry|timers|wait)|pure/bounded|time/clock)',
  'lib/common/disk/(stored|durable-file)',
  'queue/(attempts|capabilities|predecessors)',
  'msgpackr/(index|pack|unpack)',
])
/**
 * Matches the modules that the CLI uses to check its arguments and report errors. They get their own chunk, so that a
 * command that starts no peer loads no other part of the library.
 */
const validationModulePattern = matchModules([
  'lib/common/(arguments|errors|escapes|options|runtime|thrown|disk/(paths|text-files|unwritable))',
  'lib/queue/file-url',
])

const { output } = await bundle.write({
  dir: dist,
  format: 'es',
  entryFileNames: '[name].js',
  // Keep chunks at the same depth as `lib/common/packaged.ts`, which locates the thread and process scripts by relative
  // path.
  chunkFileNames: 'lib/common/[name].js',
  comments: false,
  sourcemap: true,
  minifyInternalExports: false,
  polyfillRequire: false,
  codeSplitting: {
    groups: [
      { name: 'validation', test: validationModulePattern, priority: 4 },
      { name: 'basics', test: queueThreadModulePattern, priority: 3 },
      { name: 'peer', test: /[\\/]lib[\\/]index\.ts$/, priority: 2 },
      { name: 'work', test: /[\\/]lib[\\/]work[\\/]index\.ts$/, priority: 1 },
    ],
  },
})

writePackagesModules(dist)
// The shim is a single CommonJS file, because an app's process preloads it with `--require`.
await build({
  input: join(root, shim),
  platform: 'node',
  transform: { target: 'node20.19' },
  output: { file: join(dist, 'lib/apps/shim.cjs'), format: 'cjs', comments: false },
})
const inlinedPackages = listInlinedPackages(output.filter((file) => file.type === 'chunk'))
writeFileSync(join(dist, 'licenses.txt'), inlinedPackages.map(formatLicense).join('\n'))
const versions = Object.fromEntries(inlinedPackages.map(({ name, version }) => [name, version]))
if (!isDeepStrictEqual(versions, manifest.inlinedDependencies)) {
  throw new Error(`inlinedDependencies in package.json must name the copies in dist: ${JSON.stringify(versions)}`)
}

/** Returns a pattern for the modules whose paths, without their extensions, end with any of the given patterns. */
function matchModules(patterns: readonly string[]): RegExp {
  return new RegExp(`/(${patterns.join('|')})\\.[jt]s$`.replaceAll('/', String.raw`[\\/]`))
}

/** Lists all packages that have code in the bundle or in the dashboard. */
function listInlinedPackages(chunks: readonly OutputChunk[]): Package[] {
  const dirs = new Set(dashboardDependencies.map((name) => join(root, 'node_modules', name)))
  for (const { modules } of chunks) {
    for (const [id, { renderedLength }] of Object.entries(modules)) {
      const [dir] = /^.*[\\/]node_modules[\\/](@[^\\/]+[\\/])?[^\\/]+/.exec(id) ?? []
      if (dir !== undefined && renderedLength > 0) dirs.add(dir)
    }
  }
  return [...dirs]
    .toSorted()
    .map((dir) => ({ ...(JSON.parse(readFileSync(join(dir, 'package.json'), 'utf8')) as Package), dir }))
}

function formatLicense({ name, version, license, dir }: Package): string {
  const file = readdirSync(dir).find((each) => /^licen[cs]e/i.test(each))
  const text = file === undefined ? '' : `\n${readFileSync(join(dir, file), 'utf8').trim()}\n`
  return `=== ${name} ${version} (${license})\n${text}`
}
