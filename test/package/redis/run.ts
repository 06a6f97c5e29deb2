/**
 * Compares the session, rate limit and cache adapters in a packed tarball with their Redis equivalents, by sending both
 * the same requests.
 *
 * ```sh
 * node --import tsx test/package/redis/run.ts telepathine-3.0.0-dev.tgz
 * ```
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { cp, mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { freePorts, projectRoot } from '../../fixtures/script.js'
import { postgres } from '../../queue/fixtures/postgres.js'
import { said } from '../../queue/fixtures/servers.js'

const packages = [
  [resolve(process.argv[2] ?? ''), 'lmdb', 'pg', 'redis@5', 'express@5', 'compression@1'],
  ['express-session@1', 'connect-redis@9', 'keyv@5', '@keyv/redis@5', 'rate-limiter-flexible@11'],
  ['express-rate-limit@8', 'express-rate-limit-7@npm:express-rate-limit@7', 'rate-limit-redis@6'],
].flat()

const cwd = await mkdtemp(join(tmpdir(), 'telepathine-redis-'))
const [database, port] = [await postgres(), await freePorts(1)]
const redis = spawn('redis-server', ['--bind', '127.0.0.1', '--port', `${port}`, '--save', ''], { cwd })
const env = { ...process.env, QUEUE: database.url, REDIS: `redis://127.0.0.1:${port}` }

async function run(program: string, ...args: string[]): Promise<void> {
  assert.deepEqual(await once(spawn(program, args, { cwd, env, stdio: 'inherit' }), 'exit'), [0, null])
}

try {
  await said(redis, /Ready to accept connections/)
  for (const folder of [import.meta.dirname, join(projectRoot, 'examples/flexible')])
    await cp(folder, cwd, { recursive: true })
  await writeFile(join(cwd, 'package.json'), JSON.stringify({ private: true, type: 'module' }))
  await run('npm', 'install', '--no-audit', '--no-fund', '--ignore-scripts', '--loglevel=error', ...packages)
  await run(process.execPath, '--test', '--test-reporter=spec', 'sessions.mjs', 'limits.mjs', 'caches.mjs')
} finally {
  redis.kill()
  await database.remove()
  await rm(cwd, { recursive: true, force: true })
}
