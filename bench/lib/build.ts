import { readdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { rolldown } from 'rolldown'
import { programs } from '../../build/contents.js'
import { dependenciesPlugin, writePackagesModules } from '../../build/plugins.js'
import { benchDir } from './directories.js'

let buildPromise: Promise<void> | undefined

/**
 * Bundles lib/ and the child scripts into bench/dist, the same way that the package is bundled. Running a TypeScript
 * loader, or loading hundreds of modules, in each of 32 processes would distort the measurements.
 */
export function build(): Promise<void> {
  return (buildPromise ??= process.env['BENCH_BUILT'] === undefined ? bundle() : Promise.resolve())
}

async function bundle(): Promise<void> {
  const children = readdirSync(join(benchDir, 'children')).map((name) => `bench/children/${name}`)
  const files = [...children, ...programs.filter((file) => file.startsWith('lib/queue/'))]
  const sources = await rolldown({
    cwd: join(benchDir, '..'),
    input: Object.fromEntries(files.map((file) => [file.replace(/\.ts$/, ''), `./${file}`])),
    platform: 'node',
    transform: { target: 'node20.19' },
    // These packages are CommonJS and call `require`, which isn't available in the bundle.
    external: /^socket\.io/,
    plugins: [dependenciesPlugin],
    logLevel: 'warn',
  })
  const dist = join(benchDir, 'dist')
  rmSync(dist, { recursive: true, force: true })
  await sources.write({
    dir: dist,
    format: 'es',
    comments: false,
    polyfillRequire: false,
    // Keep each chunk at the same depth as its source, because `benchDir` and `lib/common/packaged.ts` locate files
    // relative to their own path.
    chunkFileNames: ({ name }) => (name === 'bench' ? 'bench/lib/[name].js' : 'lib/common/[name].js'),
    codeSplitting: {
      groups: [
        { name: 'bench', test: (id) => id.startsWith(join(benchDir, 'lib')), priority: 2 },
        { name: 'peer', test: /[\\/]lib[\\/]index\.ts$/, priority: 1 },
      ],
    },
  })
  writePackagesModules(dist)
  const imports = { '#packages': './lib/common/packages.js' }
  writeFileSync(join(dist, 'package.json'), JSON.stringify({ type: 'module', imports }))
  process.env['BENCH_BUILT'] = '1'
}
