import { execFile } from 'node:child_process'
import { existsSync } from 'node:fs'
import { cp, mkdir, mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { fileTimeoutMs } from './fixtures/limits.js'
import { readPage } from './fixtures/markdown.js'
import { GuideRunner } from './fixtures/guide-runner.js'
import { projectRoot } from './fixtures/script.js'

const run = promisify(execFile)
const git = async (...args: string[]): Promise<string> => (await run('git', args, { cwd: projectRoot })).stdout.trim()

t.setTimeout(fileTimeoutMs)

t.test('the installation steps and examples in README.md work from an empty directory', async (t) => {
  const [, core, packing, installation, program, worker, caller] = readPage('README.md').blocks.filter(
    ({ language }) => language !== 'text',
  )
  const parent = await mkdtemp(join(tmpdir(), 'telepathine-readme-'))
  t.teardown(() => rm(parent, { recursive: true, force: true }))
  // Copy the repository as a clone would, but include uncommitted changes.
  for (const file of (await git('ls-files', '-z', '--cached', '--others', '--exclude-standard')).split('\0')) {
    if (file !== '' && existsSync(join(projectRoot, file)))
      await cp(join(projectRoot, file), join(parent, 'telepathine', file))
  }
  const project = join(parent, 'my-app')
  await mkdir(project)
  const env = {
    ...process.env,
    // Ignore dependency versions published after this commit, so that the result is reproducible.
    npm_config_before: await git('log', '-1', '--format=%cI'),
    npm_config_prefer_offline: 'true',
    npm_config_audit: 'false',
  }
  await run('bash', ['-euc', packing!.code], { cwd: join(parent, 'telepathine'), env })
  await run('bash', ['-euc', installation!.code], { cwd: project, env })

  process.env['TELEPATHINE_INSTALLED'] = project
  const newcomer = await GuideRunner.create(t)
  t.ok(core!.prints && caller!.prints, 'both programs have an expected output')
  await newcomer.follow(core!)
  await newcomer.follow(program!)
  await newcomer.follow(worker!)
  await newcomer.follow(caller!)
})
