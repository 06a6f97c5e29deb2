/**
 * Uses a packed tarball in new projects of the newest Next.js and NestJS, and of NestJS 10, with the settings that the
 * guides name. NestJS 12 needs Node.js 24.9 or newer for Jest.
 *
 *     node --import tsx test/package/projects/run.ts telepathine-1.9.0-dev.tgz [next] [nest] [nest10]
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { cp, mkdtemp, readFile, rename, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { freePorts } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { postgres } from '../../queue/fixtures/postgres.js'

const [given = '', ...names] = process.argv.slice(2)
const tarball = resolve(given)
const top = await mkdtemp(join(tmpdir(), 'telepathine-projects-'))
const server = await postgres()
const env = { ...process.env, QUEUE: server.url, NEXT_TELEMETRY_DISABLED: '1' }
const install = 'npm install --no-audit --no-fund --prefer-offline'
/** The pattern for Jest's `transformIgnorePatterns` in docs/start.md. */
const unconverted = '/node_modules/(?!.*telepathine)'

async function run(cwd: string, line: string): Promise<void> {
  console.log(`$ ${line}`)
  const [code] = await once(spawn('bash', ['-c', line], { cwd, env, stdio: ['ignore', 'inherit', 'inherit'] }), 'exit')
  assert.equal(code, 0, line)
}

/** The standalone build runs where no other packages are. */
async function next(): Promise<void> {
  const [project, image] = [join(top, 'next'), join(top, 'image')]
  await cp(join(import.meta.dirname, 'next'), project, { recursive: true })
  await writeFile(join(project, 'package.json'), JSON.stringify({ private: true, type: 'module' }))
  await run(project, `${install} next react react-dom pg '${tarball}' && npx --no-install next build`)
  await rename(join(project, '.next/standalone'), image)
  await rm(project, { recursive: true })
  const port = await freePorts(1)
  const address = { PORT: `${port}`, HOSTNAME: '127.0.0.1' }
  const web = spawn(process.execPath, ['server.js'], { cwd: image, env: { ...env, ...address }, stdio: 'inherit' })
  try {
    const url = `http://127.0.0.1:${port}/job`
    await until(() => fetch(url).then(Boolean, () => false))
    assert.equal(await (await fetch(url, { method: 'POST' })).text(), '42')
    console.log('the standalone build has run a job')
  } finally {
    web.kill('SIGKILL')
  }
}

/** First as the newest NestJS creates it. Then as NestJS 11, which runs Jest without ES modules. */
async function nest(): Promise<void> {
  const project = join(top, 'nest')
  const choices = '--type cjs --no-observe --skip-skills --skip-git --skip-install --no-interactive'
  await run(top, `npx --yes @nestjs/cli new nest --package-manager npm ${choices}`)
  await cp(join(import.meta.dirname, 'queue.spec.ts.txt'), join(project, 'src/queue.spec.ts'))
  // tools that no test uses
  const unused = [
    '@nestjs/cli',
    '@nestjs/mau',
    '@nestjs/schematics',
    'oxlint',
    'oxlint-tsgolint',
    'prettier',
    'ts-loader',
  ]
  await run(project, `npm pkg delete ${unused.map((name) => `devDependencies.${name}`).join(' ')}`)
  await run(project, `${install} lmdb pg '${tarball}' && npm test -- --runInBand`)

  const config = await readFile(join(project, 'jest.config.ts'), 'utf8')
  const setting = `transformIgnorePatterns: ['${unconverted}'],`
  await writeFile(join(project, 'jest.config.ts'), config.replace('testEnvironment:', `${setting} $&`))
  const packages = ['common', 'core', 'platform-express', 'testing'].map((name) => `@nestjs/${name}`)
  await run(project, `npm remove --no-audit --no-fund ${packages.join(' ')} && ${install} ${packages.join('@11 ')}@11`)
  await run(project, 'npx --no-install jest --runInBand')
}

/** TypeScript 5 with `module: commonjs`, the target ES2021 and no `esModuleInterop`; Jest 29. */
async function nest10(): Promise<void> {
  const project = join(top, 'nest10')
  await run(top, 'npx --yes @nestjs/cli@10 new nest10 --package-manager npm --skip-git --skip-install')
  for (const spec of ['queue.spec.ts', 'subpaths.spec.ts']) {
    await cp(join(import.meta.dirname, `${spec}.txt`), join(project, 'src', spec))
  }
  await run(project, `npm pkg set 'jest.transformIgnorePatterns[0]=${unconverted}'`)
  await run(project, `${install} lmdb pg socket.io-adapter '${tarball}'`)
  await run(project, 'npx --no-install tsc --noEmit && npm test -- --runInBand')
}

try {
  for (const [name, check] of Object.entries({ next, nest, nest10 }))
    if (names.length === 0 || names.includes(name)) await check()
} finally {
  await server.remove()
  await rm(top, { recursive: true, force: true })
}
