"""Secrets and parameters: stored encrypted, read with permission, and referenced by task definitions.

===============  ====================================================================================
``references``   what a task definition refers to, in every form, and what is missing of it. PURE
``access``       which secrets an agent may open. PURE
``versions``     what becomes of versions and their stages. PURE
===============  ====================================================================================
"""
