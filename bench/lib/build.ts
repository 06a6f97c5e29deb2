import { readdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { rolldown } from 'rolldown'
import { programs } from '../../build/contents.js'
import { dependenciesPlugin, writePackages } from '../../build/plugins.js'
import { benchDir } from './directories.js'

let building: Promise<void> | undefined

/**
 * Bundles lib/ and the child scripts in bench/dist, as the package is bundled. A TypeScript loader in each of 32
 * processes would distort the measurements, and so would hundreds of modules.
 */
export function build(): Promise<void> {
  return (building ??= process.env['BENCH_BUILT'] === undefined ? bundle() : Promise.resolve())
}

async function bundle(): Promise<void> {
  const children = readdirSync(join(benchDir, 'children')).map((name) => `bench/children/${name}`)
  const files = [...children, ...programs.filter((file) => file.startsWith('lib/queue/'))]
  const sources = await rolldown({
    cwd: join(benchDir, '..'),
    input: Object.fromEntries(files.map((file) => [file.replace(/\.ts$/, ''), `./${file}`])),
    platform: 'node',
    transform: { target: 'node20.19' },
    // CommonJS that calls `require`, which the bundle does not have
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
    // Both kinds of chunks find files by their own place: see `benchFolder`, and `lib/common/packaged.ts`.
    chunkFileNames: ({ name }) => (name === 'bench' ? 'bench/lib/[name].js' : 'lib/common/[name].js'),
    codeSplitting: {
      groups: [
        { name: 'bench', test: (id) => id.startsWith(join(benchDir, 'lib')), priority: 2 },
        { name: 'peer', test: /[\\/]lib[\\/]index\.ts$/, priority: 1 },
      ],
    },
  })
  writePackages(dist)
  const imports = { '#packages': './lib/common/packages.js' }
  writeFileSync(join(dist, 'package.json'), JSON.stringify({ type: 'module', imports }))
  process.env['BENCH_BUILT'] = '1'
}
