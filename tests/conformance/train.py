"""Fits a line with PyTorch's DistributedDataParallel, as a task of a gang. It stalls once, halfway."""

import os
import signal
from pathlib import Path

import torch
import torch.distributed as dist

STEPS = 200

rank, size = int(os.environ["SYNOD_TASK_INDEX"]), int(os.environ["SYNOD_TASK_COUNT"])
meeting = f"tcp://{os.environ['SYNOD_GANG_LEADER']}:{os.environ['PORT']}"
dist.init_process_group("gloo", init_method=meeting, rank=rank, world_size=size)
line, saved, done = torch.nn.Linear(1, 1), Path(os.environ["SYNOD_CHECKPOINT"], "state"), [0]
if rank == 0 and saved.exists():
    weights, done[0] = torch.load(saved)
    line.load_state_dict(weights)
dist.broadcast_object_list(done)
model = torch.nn.parallel.DistributedDataParallel(line)
optimizer, x = torch.optim.SGD(model.parameters(), lr=0.1), torch.tensor([[float(rank)]])
print("from step", done[0], flush=True)
for step in range(done[0] + 1, STEPS + 1):
    optimizer.zero_grad()
    ((model(x) - (3 * x + 1)) ** 2).mean().backward()
    optimizer.step()
    if step == STEPS // 2:
        if rank == 0:
            torch.save((line.state_dict(), step), saved.with_suffix(".new"))
            saved.with_suffix(".new").replace(saved)
        signal.pause()
print(f"y = {line.weight.item():.1f} x + {line.bias.item():.1f}")
