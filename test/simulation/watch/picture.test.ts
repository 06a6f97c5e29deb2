import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { renderFilmSVG } from '../../../simulation/watch/picture.js'
import { projectRoot } from '../../fixtures/script.js'
import { madeUpFilm, recorded } from '../fixtures/films.js'

const read = (path: string): string => readFileSync(join(projectRoot, path), 'utf8')

t.test('the animation in README.md is up to date (regenerate it with npm run picture)', async (t) => {
  const { scripts } = JSON.parse(read('package.json')) as { scripts: { picture: string } }
  const [, run = '', peers, loss, file = ''] =
    /simulate (converge --peers (\d+) --loss ([\d.]+) --watch) --svg (\S+)$/.exec(scripts.picture) ?? []
  t.match(read('README.md'), `](${file})`)
  t.match(read('README.md'), `\`npm run simulate -- ${run}\``)
  const { film } = await recorded('converge', { peers: Number(peers), loss: Number(loss) })
  const stored = read(file)
  t.ok(stored === renderFilmSVG(film), `${file} is current; if not, run: npm run picture`)
  t.ok(Buffer.byteLength(stored) < 100_000, 'it is under 100 kB')
  t.notMatch(stored, /<script|\son\w+=|href="[^#]/, 'it has no scripts and loads nothing')
  for (const label of ['lost', 'heartbeat', 'request', 'delta']) t.ok(stored.includes(`>${label}</text>`), label)
})

t.test('with animations disabled, the SVG shows the last frame and all captions', async (t) => {
  const drawn = renderFilmSVG(madeUpFilm(5))
  const still = drawn.replaceAll(/<g opacity="0".*?<\/g>|<\w+ [^>]* opacity="0"[^>]*\/>/g, '')
  t.strictSame(still.match(/(?<=<use href=")#s\d/g), Array(5).fill('#s1'))
  for (const text of ['It begins.', 'One waits.', 'It is over.']) t.match(still, `>${text}</text>`)
  t.notMatch(drawn.replace(/@media\(prefers-reduced-motion:no-preference\)\{[^]*?\n\}/, ''), 'animation')
  t.match(drawn, /<title>A &lt;title><\/title>[^]*a &amp; b/)
})
