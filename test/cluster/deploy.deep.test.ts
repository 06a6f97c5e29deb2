import t from 'tap'
import { fileMs } from '../fixtures/limits.js'
import { deploy } from './fixtures/deploy.js'

t.setTimeout(fileMs)
t.test('three web processes are replaced 30 times with the times of the guide', (t) => deploy(t, 30, 5_000))
